"""Sends a request until it succeeds, or until no retry can succeed in time.

Every attempt sends the same request with the same `Idempotency-Key`. Once an attempt may have been applied, only an
answer that a shard has recorded under that key ends the doubt. For example, a put times out at one node, and the next
node says 503. The first attempt may still be applied, so the call raises `OutcomeUnknown`. Had the next node said 412,
the first attempt would get that answer, too, and the call would raise `Conflict`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import logging
import math
import os
import ssl
import weakref
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol
from urllib.parse import quote

from . import _checks, _failures
from ._credentials import Token
from ._failures import Failure, Remedy, Schedule
from ._leaders import REFRESH_SECONDS, Leaders, row_of
from ._nodes import PROBE_DELAY_SECONDS, Node, parse_url
from ._runtime import NoAnswer, Response, Runtime, clock
from ._slots import SLOT_HEADER, Slots
from .errors import ForeignAnswer, OutcomeUnknown, QuoringError, Unavailable

log = logging.getLogger("quoring")

RETRY_WINDOW_SECONDS = 300.0
"""No attempt at a write begins later than this after the first. A shard keeps its answers for twice as long."""
WAIT_PER_REQUEST_SECONDS = 20.0
MAX_BACKGROUND_REST_SECONDS = 5.0
"""The longest that a wait or a stream stays away from a node that has said 503."""
DISCOVERY_SECONDS = 60.0
MAX_NODES = 64
MAX_DOUBTED_KEYS = 256
LATE_ANSWER_SECONDS = 3.0
"""How long after its end a long poll may take to get an answer."""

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
    judge: Callable[[Response], None] | None = None
    """Sees each answer, and may raise a `Failure`."""
    is_in_doubt: bool = False
    """Whether an attempt may have been applied without saying so."""

    def target(self) -> str:
        if not self.query:
            return self.path
        pairs = [f"{name}={quote(str(value), safe='')}" for name, value in self.query.items() if value is not None]
        return f"{self.path}?{'&'.join(pairs)}" if pairs else self.path

    def keyed(self, key: str | None) -> Request:
        """Makes the request a write that is applied at most once."""
        self.is_write = True
        # A forked process would repeat the keys of a generator in memory.
        key = os.urandom(16).hex() if key is None else _checks.header(key, "idempotency_key")
        self.headers["Idempotency-Key"] = key
        return self


class Resource(Protocol):
    """Something that works in the background until it or its client is closed."""

    async def close(self) -> None: ...

    def after_fork(self) -> None: ...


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
    ) -> None:
        self.runtime = runtime
        self.token = token
        self.timeout = timeout
        self.heartbeat = heartbeat
        self.nodes = [Node(runtime, url, tls) for url in urls]
        self.current = self.nodes[0]
        self.has_answered = False
        """Whether the cluster has ever accepted this client. Until then, its address or the token may be wrong."""
        self.is_closed = False
        self.is_closing = False
        self.resources: dict[int, Resource] = {}
        self.watches: weakref.WeakSet[Resource] = weakref.WeakSet()
        """Nothing reads a watch in the background, so one that the application has dropped closes."""
        self.slots = Slots()
        self._doubted: deque[str] = deque(maxlen=MAX_DOUBTED_KEYS)
        self._seeds = urls
        self._tls = tls
        self._discovery_at = 0.0 if discovers else math.inf
        self._leaders = Leaders(runtime) if finds_leaders else None
        runtime.on_fork(self._after_fork)

    def _after_fork(self) -> None:
        # The parent goes on using the sockets, and no thread has come along.
        self.nodes = [Node(self.runtime, node.url, self._tls) for node in self.nodes]
        self.current = self.nodes[0]
        for resource in [*self.resources.values(), *self.watches]:
            resource.after_fork()

    async def close(self) -> None:
        self.is_closing = True
        try:
            while self.resources:
                await self.resources.popitem()[1].close()
            for watch in list(self.watches):
                await watch.close()
        finally:
            self.is_closed = True
            if self._leaders:
                self._leaders.close(self.nodes)
            for node in self.nodes:
                await node.close()

    def check_open(self) -> None:
        if self.is_closed:
            raise Failure(QuoringError("the client is closed"), Remedy.NONE, is_in_doubt=False)

    def headers_of(self, request: Request) -> dict[str, str]:
        headers = {**request.headers, "Prefer": "handling=strict"}
        if self.token.header:
            headers["Authorization"] = self.token.header
        # A proxy may decode these, and then take them for the structure of the path.
        if "%2" in request.path and ("%2F" in request.path or "%2E" in request.path):
            headers["Quoring-Path"] = request.path
        return headers

    def refusal(self, failure: Failure, headers: dict[str, str]) -> Failure:
        """Lets a request that a node has refused follow a rotation of the token."""
        if failure.error.status == 401 and failure.problem:
            if self.token.may_be_renewed(headers.get("Authorization"), self.has_answered):
                failure.remedy = Remedy.SLOW_DOWN
        elif failure.problem:
            self.has_answered = True
        return failure

    async def _attempt(self, node: Node, request: Request, deadline: float, patience: float) -> Response:
        self.check_open()
        sent, target, headers, quiet = clock(), request.target(), self.headers_of(request), PROBE_DELAY_SECONDS
        if request.waits_until is not None:
            wait = min(max(request.waits_until - sent, 0), WAIT_PER_REQUEST_SECONDS)
            target += f"{'&' if '?' in target else '?'}wait={math.ceil(wait * 1000)}ms"
            patience, quiet = patience + wait, max(quiet, min(wait, self.heartbeat))
        waiting = node.begin_wait(sent, quiet)
        try:
            limit = max(min(patience, deadline - sent), 0.001)
            response = await node.pool.exchange(request.method, target, headers, request.body, limit)
        except NoAnswer as cause:
            if node.silent_at > sent:
                cause = NoAnswer("it does not even answer a probe", is_sent=cause.is_sent)
            raise _failures.of_silence(node.url, cause) from None
        finally:
            node.end_wait(waiting)
        node.heard_at, response.sent = clock(), sent
        if request.is_write:
            response.write_key = request.headers.get("Idempotency-Key", "")
            self.slots.note(response, SLOT_HEADER in request.headers)
        # Every answer of a node has an id, so a proxy's page is never taken for a value.
        is_success = (response.status < 300 or response.status == 304) and "Quoring-Request-Id" in response.headers
        if is_success or response.status in (404, 412):
            self.token.note_accepted(sent)
        if not is_success:
            failure = self.refusal(_failures.of_response(node.url, response), headers)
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
        timeout, began = timeout or self.timeout, clock()
        deadline = max(began, request.waits_until or 0) + timeout
        is_repeatable = not request.is_write or "Idempotency-Key" in request.headers
        limit = (patience or timeout / 2) if is_repeatable else timeout
        leader = self._leader_of(request)
        node, schedule, reported = leader or self.first_node(), None, None
        if self._doubted and request.headers.get("Idempotency-Key") in self._doubted:
            request.is_in_doubt = True
        while True:
            sent = clock()
            try:
                response = await self._attempt(node, request, deadline, limit)
                break
            except Failure as caught:
                failure = caught
            request.is_in_doubt |= request.is_write and failure.is_in_doubt
            if failure.remedy is Remedy.NONE or (request.is_in_doubt and not is_repeatable):
                if failure.problem and node is not leader:
                    self._keep_using(node)
                is_decided = is_repeatable and failure.error.status in request.verdicts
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
        if schedule:
            self._keep_using(node)
        if began >= self._discovery_at:
            await self.discover(node)
        return response

    def _final(self, request: Request, failure: Failure, is_in_doubt: bool) -> Failure:
        if is_in_doubt:
            failure.error = self.doubt(failure.error, request.headers.get("Idempotency-Key"))
        return failure

    def doubt(self, cause: QuoringError, key: str | None) -> OutcomeUnknown:
        """Returns the error of a write in doubt. A repeat with its key is in doubt, too, until a shard decides it."""
        if key:
            self._doubted.append(key)
        return unknown(cause, key)

    def _leader_of(self, request: Request) -> Node | None:
        if self._leaders is None or len(self.nodes) < 2 or self.is_closed:
            return None
        row = row_of(request.path, request.query)
        return None if row is None else self._leaders.find(self.nodes, row, self._ask_for_arcs)

    async def _ask_for_arcs(self, node: Node) -> Response:
        return await self._attempt(node, Request("GET", "/ring/led"), math.inf, REFRESH_SECONDS)

    def first_node(self) -> Node:
        """Returns the node that a call begins with. The calls that have found it silent may have been cancelled."""
        node = self.current
        if node.silent_at > node.heard_at:
            self.current = node = min(self.nodes, key=lambda other: other.silent_at)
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
                return await self.call(dataclasses.replace(request, waits_until=until), timeout)
            except QuoringError as error:
                if not is_passing(error) or not self.has_answered or clock() >= request.waits_until:
                    raise
                log.warning("still waiting for %s: %s", request.path, error)
            await self.runtime.sleep(began + _failures.MAX_PAUSE_SECONDS - clock())

    def pass_over(self, schedule: Schedule, node: Node, failure: Failure) -> tuple[Node, float]:
        """Returns the node to ask after a failure, and when. Other calls begin there, too."""
        following, at = schedule.next(self.nodes, node, failure)
        if self._leaders and failure.remedy is not Remedy.SLOW_DOWN:
            self._leaders.forget(node)
        if self.current is node:
            self._keep_using(following)
        return following, at

    def _keep_using(self, node: Node) -> None:
        if node in self.nodes:
            self.current = node

    async def discover(self, node: Node) -> None:
        """Asks a node that has just answered for the other nodes, if that is due."""
        now = clock()
        if now < self._discovery_at:
            return
        self._discovery_at = now + DISCOVERY_SECONDS
        try:
            found = self.urls_in(await self._attempt(node, Request("GET", "/nodes"), now + 2, 2))
        except (Failure, QuoringError) as failure:
            if isinstance(failure, Failure) and failure.remedy is not Remedy.NONE:
                self._discovery_at = now + _failures.SILENT_PAUSE_SECONDS
            return log.warning("cannot learn the other nodes from %s: %s", node.url, failure)
        # The first addresses stay, because a client may be unable to reach those that the nodes advertise.
        known = {other.url: other for other in self.nodes}
        urls = list(dict.fromkeys(self._seeds + found))[: max(MAX_NODES, len(self._seeds))]
        self.nodes = [known.pop(url) if url in known else Node(self.runtime, url, self._tls) for url in urls]
        if self.current not in self.nodes:
            self.current = self.nodes[0]
        for removed in known.values():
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
    return error if response.write_key is None else unknown(error, response.write_key or None)


def parse(response: Response) -> Any:
    try:
        return json.loads(response.body)
    except ValueError:
        raise garbled(response, "a proxy") from None
