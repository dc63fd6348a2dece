"""Sends a request until it succeeds, or until no retry can succeed in time.

Every attempt sends the same request with the same `Idempotency-Key`. Once an attempt may have been applied, only an
answer that a shard has recorded under that key ends the doubt. For example, a put times out at one node, and the next
node says 503. The first attempt may still be applied, so the call raises `OutcomeUnknown`. Had the next node said 412,
the first attempt would get that answer, too, and the call would raise `Conflict`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import logging
import math
import os
import ssl
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol
from urllib.parse import quote

from . import _checks, _failures
from ._births import (
    BIRTH_HEADER,
    KEY_SUFFIX,
    TIME_HEADER,
    TIME_PATIENCE_SECONDS,
    ClusterTime,
    KeptBirths,
    Scope,
    birth_in,
)
from ._calls import current_scope
from ._credentials import Token
from ._failures import Failure, Remedy, Schedule
from ._gate import Gate, Ticket
from ._leaders import REFRESH_SECONDS, Leaders, Locate, locator_of
from ._nodes import PROBE_DELAY_SECONDS, Node, parse_url
from ._process import pass_on_interruption, process
from ._runtime import CONNECT_SECONDS, Home, NoAnswer, Response, Runtime, clock
from ._slots import SLOT_HEADER, Slot, Slots
from ._turns import Lines
from ._zone import CHECK_SECONDS, Zone
from .errors import ForeignAnswer, OutcomeUnknown, QuoringError, Unavailable

log = logging.getLogger("quoring")

RETRY_WINDOW_SECONDS = 300.0
"""No attempt at a write begins later than this after the first. A shard keeps its answers for twice as long."""
WAIT_PER_REQUEST_SECONDS = 20.0
MAX_BACKGROUND_REST_SECONDS = 5.0
"""The longest that a wait or a stream stays away from a node that has said 503."""
DISCOVERY_SECONDS = 60.0
DISCOVERY_TIMEOUT_SECONDS = 2.0
FOREIGN_PAUSE_SECONDS = 10.0
"""How long an address is avoided that has led to another cluster."""
LANE_PLACES = {"renewal": 16, "revocation": 8, "poll": 8}
"""The connections beside those of calls and of waits. Each kind of request has its own, so none starves another."""
MAX_NODES = 64
MAX_DOUBTED_KEYS = 256
LATE_ANSWER_SECONDS = 3.0
"""How long after its end a long poll may take to get an answer."""
STRICT = "handling=strict"

Query = Mapping[str, str | int | None]


@dataclass(slots=True)
class Request:
    method: str
    path: str
    query: Query | None = None
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict)
    is_write: bool = False
    """Whether the caller must learn that the request may have been applied. It is then repeated only with a key."""
    verdicts: tuple[int, ...] = (404, 409, 412)
    """The statuses that a shard records under the key."""
    waits_until: float | None = None
    """The end of a long poll."""
    waits_since: float = 0.0
    """When its caller began to wait. The oldest waits get connections, as they are the next to get their locks."""
    poll_seconds: float = 0.0
    """The shortest pause before it polls for want of a connection."""
    lane: Literal["call", "renewal", "revocation", "poll", "wait"] = "call"
    is_withdrawn: Callable[[], bool] | None = None
    judge: Callable[[Response], None] | None = None
    """Sees each answer, and may raise a `Failure`."""
    is_in_doubt: bool = False
    """Whether an attempt may have been applied without saying so."""
    locate: Locate | None = None
    """Finds the shard that decides a request whose path names no row."""
    needs_birth: bool = False
    has_own_key: bool = False
    """Whether the client has made up its key."""

    def target(self) -> str:
        if not self.query:
            return self.path
        pairs = [f"{name}={quote(str(value), safe='')}" for name, value in self.query.items() if value is not None]
        return f"{self.path}?{'&'.join(pairs)}" if pairs else self.path

    def scope(self) -> Scope:
        return self.method, self.path, self.headers.get("Idempotency-Key", "")

    def keyed(self, key: str | None, slot: Slot | None = None) -> Request:
        """Makes the request a write that is applied at most once."""
        self.is_write, self.needs_birth, self.has_own_key = True, True, key is None
        if key is None:
            # A forked process would repeat the keys of a generator in memory.
            key = slot.next_key() if slot else os.urandom(16).hex()
        elif birth := birth_in(key := _checks.header(key, "idempotency_key")):
            self.headers[BIRTH_HEADER], self.needs_birth = birth, False
        self.headers["Idempotency-Key"] = key
        return self


class Resource(Protocol):
    """Something that works in the background until it or its client is closed."""

    async def close(self) -> None: ...

    def move(self, is_forked: bool) -> None:
        """Drops what belongs to the process or the event loop that the client has left."""

    def resume(self) -> None:
        """Begins the work in the background again, after a move."""


class Connection:
    """All that the views of one client share."""

    def __init__(
        self,
        runtime: Runtime,
        urls: list[str],
        tls: ssl.SSLContext | None,
        token: Token,
        timeout: float,
        heartbeat: float,
        discovers: bool,
        finds_leaders: bool,
        max_connections: int,
        zone: str,
    ) -> None:
        self.runtime = runtime
        self.token = token
        self.timeout = timeout
        self.heartbeat = heartbeat
        self.has_answered = False
        """Whether the cluster has ever accepted this client. Until then, its address or the token may be wrong."""
        self.is_closed = False
        self.is_closing = False
        self.closing_since = math.inf
        self.resources: dict[int, Resource] = {}
        self.watches: weakref.WeakSet[Resource] = weakref.WeakSet()
        """Nothing reads a watch in the background, so one that the application has dropped closes."""
        self.locks: weakref.WeakValueDictionary[str, Any] = weakref.WeakValueDictionary()
        """The keeper of each lock that this client has got, by the name of the lock."""
        self.slots = Slots()
        self._time = ClusterTime()
        self._births = KeptBirths()
        self._doubted: deque[str] = deque(maxlen=MAX_DOUBTED_KEYS)
        self.seeds = urls
        self._tls = tls
        self._discovery_at = 0.0 if discovers else math.inf
        self._leaders = Leaders(runtime) if finds_leaders else None
        self._discovered_at = -math.inf if discovers else math.inf
        self._cluster: str | None = None
        self._zone_name = zone
        self._places = {"call": max_connections, "wait": max_connections, **LANE_PLACES}
        self._home: Home = (process(), None)
        self._furnish(urls)

    def _node(self, url: str) -> Node:
        return Node(self.runtime, url, self._tls, None if url in self.seeds else self._cluster)

    def _furnish(self, urls: list[str]) -> None:
        """Makes all that belongs to one process and one event loop."""
        self.nodes = [self._node(url) for url in urls]
        self.current = self.nodes[0]
        self.zone = Zone(self.runtime, self._zone_name, self._ask_in_check, self.urls_in) if self._zone_name else None
        self._lanes = {lane: Gate(self.runtime, places) for lane, places in self._places.items()}
        self._turns: weakref.WeakKeyDictionary[object, Gate] = weakref.WeakKeyDictionary()
        self.lines = Lines(self.runtime)
        self._cancel_discovery: Callable[[], object] = lambda: None

    def settle(self, is_call: bool = True) -> None:
        """Follows a fork or a change of the event loop. Whatever uses the client's state calls this first."""
        if self.runtime.home(last := self._home, is_call) is last:
            return
        with process().guard:
            last = self._home
            if (home := self.runtime.home(last, is_call)) is last:
                return
            for node in self.nodes:
                node.is_closed = True
            self._furnish([node.url for node in self.nodes])
            resources = [*self.watches, *self.resources.values()]
            for resource in resources:
                resource.move(home[0] is not last[0])
            # Other threads pass from here on, and find nothing of the old home.
            self._home = home
            for resource in resources:
                resource.resume()

    def turn_of(self, owner: object) -> Gate:
        """Returns the gate at which the threads or tasks that share an object take turns."""
        self.settle()
        return self._turns.get(owner) or self._turns.setdefault(owner, Gate(self.runtime, 1))

    async def close(self) -> None:
        """Closes several resources at a time. The time of each revocation counts from `closing_since`."""
        self.settle()
        self.is_closing, self.closing_since = True, min(clock(), self.closing_since)
        deadline, signal = self.closing_since + self.timeout, self.runtime.signal()
        waiting = list(self.resources.values())
        unfinished = set(map(id, waiting))

        async def drain() -> None:
            while True:
                try:
                    resource = waiting.pop()
                except IndexError:
                    return signal.notify()
                await resource.close()
                unfinished.discard(id(resource))

        try:
            for watch in list(self.watches):
                await watch.close()
            for _ in range(min(len(waiting), LANE_PLACES["revocation"]) - 1):
                self.runtime.spawn("closing", drain)
            await drain()
            await signal.until(lambda: not unfinished, deadline - clock())
        finally:
            self.is_closed, deadline = True, min(deadline, clock() + CONNECT_SECONDS)
            self._cancel_discovery()
            if self._leaders:
                self._leaders.close(self.nodes)
            if self.zone:
                self.zone.close(self.nodes)
            for node in self.nodes:
                await node.close(deadline - clock())

    def check_open(self) -> None:
        if self.is_closed:
            raise Failure(QuoringError("the client is closed"), Remedy.NONE, is_in_doubt=False)

    def headers_of(self, node: Node, request: Request) -> dict[str, str]:
        headers = {"Prefer": STRICT, **request.headers, **node.headers}
        if self.token.header:
            headers["Authorization"] = self.token.header
        # A proxy may decode these, and then take them for the structure of the path.
        if "%2" in request.path and ("%2F" in request.path or "%2E" in request.path):
            headers["Quoring-Path"] = request.path
        return headers

    def refusal(self, node: Node, failure: Failure, headers: dict[str, str]) -> Failure:
        """Lets a request that a node has refused follow a rotation of the token, or leave another cluster."""
        if failure.error.kind == _failures.OTHER_CLUSTER:
            if node.foreign_until < clock():
                log.warning("the client avoids %s, which belongs to another cluster", node.url)
                self._discovery_at = min(self._discovery_at, self._discovered_at)
            node.foreign_until = clock() + FOREIGN_PAUSE_SECONDS
        elif failure.error.status == 401 and failure.problem:
            if self.token.may_be_renewed(headers.get("Authorization"), self.has_answered):
                failure.remedy = Remedy.SLOW_DOWN
        elif failure.problem:
            self.has_answered = True
        return failure

    async def _attempt(self, node: Node, request: Request, deadline: float, patience: float) -> Response:
        if (is_late := self.is_closed) and request.lane != "revocation":
            self.check_open()
        if request.is_withdrawn and request.is_withdrawn():
            raise Failure(QuoringError("the call is withdrawn"), Remedy.NONE, is_in_doubt=False)
        sent, target, headers, quiet = clock(), request.target(), self.headers_of(node, request), PROBE_DELAY_SECONDS
        if request.waits_until is not None:
            wait = min(max(request.waits_until - sent, 0), WAIT_PER_REQUEST_SECONDS)
            target += f"{'&' if '?' in target else '?'}wait={math.ceil(wait * 1000)}ms"
            patience, quiet = patience + wait, max(quiet, min(wait, self.heartbeat))
        # A block that ends after its client still frees its lock, on a connection of its own.
        if is_late:
            node = self._node(node.url)
        try:
            waiting = node.begin_wait(sent, quiet)
            try:
                limit = max(min(patience, deadline - sent), 0.001)
                response = await node.pool.exchange(request.method, target, headers, request.body, limit)
            finally:
                node.end_wait(waiting)
                if is_late:
                    await node.close()
        except NoAnswer as cause:
            if node.silent_at > sent:
                cause = NoAnswer("it does not even answer a probe", is_sent=cause.is_sent)
            raise _failures.of_silence(node.url, cause) from None
        node.heard_at, response.sent = clock(), sent
        if response.status >= 500 or request.path == "/healthz":
            self._time.note(response.headers.get(TIME_HEADER, ""))
        # An answer on this path says nothing about the token.
        if request.path == "/healthz":
            return response
        if request.is_write:
            response.doubt = functools.partial(self.doubt, request=request)
            self.slots.note(response, SLOT_HEADER in request.headers)
        # Every answer of a node has an id, so a proxy's page is never taken for a value.
        is_success = (response.status < 300 or response.status == 304) and "Quoring-Request-Id" in response.headers
        if is_success or response.status in (404, 412):
            self.token.note_accepted(sent)
        if not is_success:
            failure = self.refusal(node, _failures.of_response(node.url, response), headers)
            failure.session = response.headers.get("Quoring-Session")
            raise failure
        self.has_answered = True
        if request.judge:
            request.judge(response)
        return response

    async def send(self, request: Request, timeout: float | None = None, patience: float | None = None) -> Response:
        """Returns a successful answer, or raises a `Failure` whose error is the one for the caller.

        `patience` is the time for one attempt. If it is given, no `Retry-After` of a 503 delays a retry longer.
        """
        self.settle()
        timeout, began, scope = timeout or self.timeout, clock(), current_scope()
        gate, ticket = self._lanes[request.lane], Ticket(request.waits_since if request.lane == "wait" else began)
        try:
            if scope and request.is_write:
                for run in scope.runs:
                    run.note(request, self.seeds, scope.is_transaction, ticket)
            if request.lane == "wait":
                # A wait without a connection polls instead, at growing distances, so that no wait starves another.
                pause = max(min(began - request.waits_since, self.heartbeat), request.poll_seconds)
                if not await gate.enter(ticket, min(pause, (request.waits_until or 0) - began)):
                    return await self.send(dataclasses.replace(request, lane="poll", waits_until=began), timeout)
            elif not gate.try_enter(ticket):
                began = await self._queue(gate, ticket, request, timeout, patience)
            response = await self._retry(request, began, timeout, patience)
            gate.served_at = clock()
            return response
        except Failure as failure:
            if failure.remedy is Remedy.NONE:
                gate.served_at = clock()
            if scope and not failure.error.may_have_been_applied:
                for run in scope.runs:
                    run.spoilers.pop(ticket, None)
            raise
        except BaseException:
            # The caller may repeat a write that it has cancelled.
            self._births.keep(request.scope(), request.headers.get(BIRTH_HEADER))
            raise
        finally:
            gate.leave(ticket)

    async def _queue(
        self, gate: Gate, ticket: Ticket, request: Request, timeout: float, patience: float | None
    ) -> float:
        """Waits for a connection, and returns from when the request's time counts."""
        if request.lane == "renewal" and patience:
            # The renewals ahead may hang on a shard that is down. This lease then takes a connection beyond the bound.
            await gate.wait_while_served(ticket, patience / 2)
            return clock()
        # An attempt that begins just before the deadline would turn "not applied" into "unknown".
        seconds = timeout * 0.9
        until = ticket.since + seconds if request.lane == "revocation" else math.inf
        if (began := await gate.wait_while_served(ticket, seconds, until)) is None:
            raise self.unsent(request)
        return ticket.since if request.lane == "revocation" else began

    def unsent(self, request: Request) -> Failure:
        """Returns the failure of a request whose time has ended in a queue."""
        error = Unavailable("the call was not sent, because the cluster has not served the calls ahead of it in time")
        is_in_doubt = request.headers.get("Idempotency-Key") in self._doubted
        return self._final(request, Failure(error, Remedy.REST_NODE, is_in_doubt=False), is_in_doubt)

    async def _retry(self, request: Request, began: float, timeout: float, patience: float | None) -> Response:
        deadline = max(began, request.waits_until or 0) + timeout
        is_repeatable = not request.is_write or "Idempotency-Key" in request.headers
        limit = (patience or timeout / 2) if is_repeatable else timeout
        if self.zone and not self.is_closed:
            await self.zone.follow(self.nodes, timeout)
        leader = self._near_node(request) or self._leader_of(request)
        node, schedule, reported = leader or self.first_node(), None, None
        if self._doubted and request.headers.get("Idempotency-Key") in self._doubted:
            request.is_in_doubt = True
        while True:
            sent = clock()
            try:
                if request.needs_birth:
                    await self._give_birth(node, request, deadline, limit, is_first=schedule is None)
                response = await self._attempt(node, request, deadline, limit)
                break
            except Failure as caught:
                failure = caught
            request.is_in_doubt |= request.is_write and failure.is_in_doubt
            if failure.remedy is Remedy.NONE or (request.is_in_doubt and not is_repeatable):
                if failure.problem and node is not leader:
                    self._keep_using(node)
                if failure.error.status in request.verdicts and began >= self._discovery_at:
                    # A client that only polls an absent key gets no other answer.
                    await self.discover(node, deadline)
                is_decided = is_repeatable and failure.error.status in request.verdicts
                if is_decided:
                    self._births.drop(request.scope())
                raise self._final(request, failure, request.is_in_doubt and not is_decided)
            # What a node has said tells more than the silence of one that is down.
            if reported is None or failure.error.status or not reported.error.status:
                reported = failure
            max_rest = MAX_BACKGROUND_REST_SECONDS if request.waits_until is not None else math.inf
            schedule = schedule or Schedule(min(max_rest, patience or math.inf))
            node, at = self.pass_over(schedule, node, failure)
            # An attempt that the deadline cuts off would turn "not applied" into "unknown". Therefore none begins
            # with less time than the last refusal took.
            is_slow_refusal = failure.error.status is not None and request.is_write and not request.is_in_doubt
            needed = timeout / 20 + (clock() - sent if is_slow_refusal else 0)
            if at + needed >= deadline or (request.is_write and at > began + RETRY_WINDOW_SECONDS):
                raise self._final(request, reported, request.is_in_doubt)
            await self.runtime.sleep(at - clock())
            self.settle()
        if request.is_write:
            self._births.drop(request.scope())
        if schedule:
            self._keep_using(node)
        if began >= self._discovery_at:
            await self.discover(node, deadline)
        return response

    async def _give_birth(self, node: Node, request: Request, deadline: float, limit: float, *, is_first: bool) -> None:
        """Gives a write its birth, just before its first attempt. It fails if the node is down."""
        if not self._time.is_known():
            is_answered = await self._ask_for_time(node, deadline, min(TIME_PATIENCE_SECONDS, limit / 4))
            # No retry mends a birth from a wrong clock, so the time is worth a second question.
            if not is_answered and is_first and clock() + TIME_PATIENCE_SECONDS < deadline:
                raise Failure(Unavailable(f"{node.url} does not tell the time"), Remedy.REST_NODE, is_in_doubt=False)
            self._time.note_asked()
        birth = self._births.get(request.scope()) or self._time.birth()
        request.headers[BIRTH_HEADER], request.needs_birth = birth, False
        if request.has_own_key:
            request.headers["Idempotency-Key"] += KEY_SUFFIX + birth

    async def _ask_for_time(self, node: Node, deadline: float, patience: float) -> bool:
        """Returns whether an answer has come that no outage explains. That of an older node has no time."""
        try:
            response = await self._attempt(node, Request("GET", "/healthz"), deadline, patience)
        except Failure as failure:
            if not failure.is_in_doubt:
                raise
            return False
        return response.status < 400 or not is_passing(_failures.of_response(node.url, response).error)

    def _final(self, request: Request, failure: Failure, is_in_doubt: bool) -> Failure:
        if is_in_doubt:
            failure.error = self.doubt(failure.error, request)
        return failure

    def doubt(self, cause: QuoringError, request: Request) -> OutcomeUnknown:
        """Returns the error of a write in doubt. A repeat with its key is in doubt, too, until a shard decides it."""
        if key := request.headers.get("Idempotency-Key"):
            self._doubted.append(key)
            self._births.keep(request.scope(), request.headers.get(BIRTH_HEADER))
        return unknown(cause, key)

    def _near_node(self, request: Request) -> Node | None:
        if self.zone is None or request.is_write or (request.query or {}).get("consistency") != "stale":
            return None
        return self.zone.for_stale_read(self.nodes)

    def _leader_of(self, request: Request) -> Node | None:
        if self._leaders is None or len(self.nodes) < 2 or self.is_closed:
            return None
        locate = request.locate or locator_of(request.path, request.query)
        # A fit node of the client's zone takes precedence over a leader elsewhere.
        nodes = (self.zone and self.zone.fit(self.nodes)) or self.nodes
        return None if locate is None else self._leaders.find(nodes, locate, self._ask_for_arcs)

    async def _ask_for_arcs(self, node: Node) -> Response:
        return await self._attempt(node, Request("GET", "/ring/led"), math.inf, REFRESH_SECONDS)

    async def _ask_in_check(self, node: Node, path: str) -> Response:
        return await self._attempt(node, Request("GET", path), math.inf, CHECK_SECONDS)

    def first_node(self) -> Node:
        """Returns the node that a call begins with. The calls that have found it silent may have been cancelled."""
        node = self.current
        if node.silent_at > node.heard_at:
            self.current = node = min(self.nodes, key=lambda other: (other.foreign_until > clock(), other.silent_at))
        if self.zone and (fit := self.zone.fit(self.nodes)) and node not in fit:
            self.current = node = fit[0]
        return node

    async def call(self, request: Request, timeout: float | None = None, patience: float | None = None) -> Response:
        """Works as `send`, and raises the error."""
        try:
            return await self.send(request, timeout, patience)
        except Failure as failure:
            raise failure.error from None

    async def endure(self, request: Request) -> Response:
        """Works as `call` for a long poll, and goes on through an outage until the poll's end."""
        assert request.waits_until is not None
        while True:
            began = clock()
            try:
                until = min(request.waits_until, began + WAIT_PER_REQUEST_SECONDS)
                timeout = min(self.timeout, LATE_ANSWER_SECONDS) if until == request.waits_until else None
                return await self.call(dataclasses.replace(request, lane="wait", waits_until=until), timeout)
            except QuoringError as error:
                if not is_passing(error) or not self.has_answered or clock() >= request.waits_until:
                    raise
                log.warning("still waiting for %s: %s", request.path, error)
            await self.runtime.sleep(began + _failures.MAX_PAUSE_SECONDS - clock())

    def pass_over(self, schedule: Schedule, node: Node, failure: Failure) -> tuple[Node, float]:
        """Returns the node to ask after a failure, and when. Other calls begin there, too."""
        if failure.remedy is not Remedy.SLOW_DOWN:
            # The node may come back as part of a restored cluster.
            self._discovery_at = min(self._discovery_at, self._discovered_at + _failures.SILENT_PAUSE_SECONDS)
            if self._leaders:
                self._leaders.forget(node)
            if self.zone:
                self.zone.note_failure(node, self.nodes)
        following, at = schedule.next(self.nodes, node, failure, self.zone.rank if self.zone else None)
        if self.current is node:
            self._keep_using(following)
        return following, at

    def _keep_using(self, node: Node) -> None:
        if node in self.nodes:
            self.current = node

    async def discover(self, node: Node, deadline: float = math.inf) -> None:
        """Asks a node that has just answered for the other nodes, if that is due."""
        now = clock()
        if now < self._discovery_at:
            return
        self._discovered_at, self._discovery_at = now, now + DISCOVERY_SECONDS
        try:
            await self._learn(node, deadline)
        except (Failure, QuoringError) as failure:
            if isinstance(failure, Failure) and failure.remedy is not Remedy.NONE:
                self._discovery_at = now + _failures.SILENT_PAUSE_SECONDS
            log.warning("cannot learn the other nodes from %s: %s", node.url, failure)
        if node.url not in self.seeds:
            self._cancel_discovery()
            self._cancel_discovery = self.runtime.spawn("discovery", self._ask_seeds)

    async def _ask_seeds(self) -> None:
        """Asks the given addresses which cluster they lead to. They may be down, so no call waits for this."""
        for node in self.nodes[: len(self.seeds)]:
            with contextlib.suppress(Failure, QuoringError):
                return await self._learn(node, math.inf)

    async def _learn(self, node: Node, deadline: float) -> None:
        """Takes over a node's list of nodes. Only an address that the user has given may name the cluster.

        For example, a node advertises 127.0.0.1:7001, where this machine runs another cluster. Requests to that address
        carry the id from the given address, and are refused. After a restore, the given address names a new id.
        """
        response = await self._attempt(node, Request("GET", "/nodes"), deadline, DISCOVERY_TIMEOUT_SECONDS)
        found, cluster = self.urls_in(response), parse(response).get("cluster") or self._cluster
        with process().guard:
            before, is_same = self.nodes, cluster == self._cluster
            if node.is_closed or node not in before or not (is_same or node.url in self.seeds):
                return
            self._cluster = cluster
            # The first addresses stay, because a client may be unable to reach those that the nodes advertise.
            known = {other.url: other for other in before if is_same or other.url in self.seeds}
            urls = list(dict.fromkeys(self.seeds + found))[: max(MAX_NODES, len(self.seeds))]
            self.nodes = [known.get(url) or self._node(url) for url in urls]
            if self.current not in self.nodes:
                self.current = node if node in self.nodes else self.nodes[0]
        for removed in set(before) - set(self.nodes):
            await removed.close()

    def urls_in(self, response: Response) -> list[str]:
        """Reads the answer to `GET /nodes`. A client with TLS sends its token to no node without."""
        scheme = "https" if self._tls else "http"
        urls = []
        for node in parse(response)["nodes"]:
            with contextlib.suppress(ValueError):
                urls.append(parse_url(node.get("url") or f"{scheme}://{node['addr']}"))
        return [url for url in urls if url.startswith(scheme)]


def is_passing(error: QuoringError) -> bool:
    """Returns whether an outage explains an error. A proxy answers for nodes that are down."""
    return isinstance(error, Unavailable | OutcomeUnknown) or (
        isinstance(error, ForeignAnswer) and error.status in (408, 429, 502, 503, 504)
    )


def unknown(cause: QuoringError, key: str | None) -> OutcomeUnknown:
    error = OutcomeUnknown(f"{cause} (it is not known whether the write was applied)")
    error.status, error.kind, error.request_id = cause.status, cause.kind, cause.request_id
    error.idempotency_key = key
    return error


def garbled(response: Response, cause: str) -> QuoringError:
    """Returns the error for a success of a node that has not arrived whole."""
    error = _failures.of_foreign(cause, response).error
    return response.doubt(error) if response.doubt else error


def parse(response: Response) -> Any:
    try:
        return json.loads(response.body)
    except ValueError as error:
        pass_on_interruption(error)
        raise garbled(response, "a proxy") from None
