"""A watch: its stream, the next stream when that one fails, and which events may be given to the application.

A stream resumes at its last position, so the events after that position are held back until the next one. For example,
a write changes three columns, and the connection breaks after two events. The watch drops both, resumes before them,
and delivers all three once. A snapshot has no position until it is whole, so its events pass at once, and a
connection that breaks within it causes a `reset`.
"""

from __future__ import annotations

import json
import math
from collections import deque
from collections.abc import Callable
from typing import Literal, NamedTuple, Self

from . import _checks, _failures
from ._blocks import Shared
from ._connection import MAX_BACKGROUND_REST_SECONDS, Connection, Query, Request, log
from ._failures import Failure, Remedy, Schedule
from ._gate import Ticket
from ._nodes import PROBE_DELAY_SECONDS, Node
from ._process import pass_on_interruption
from ._runtime import READ_BYTES, NoAnswer, Response, Stream, clock
from ._values import Event, expiry_in, value_in
from ._zone import Zone
from .errors import QuoringError

MAX_HELD_BYTES = 64 << 20
"""The most events that are held back. Nodes give a position far more often."""
MAX_EVENT_BYTES = 4 << 20
PROGRESS_GRACE_SECONDS = 8.0
"""A stream is given up once its `progress` is this late, even if its node answers probes."""
SYNC_SECONDS = 60.0
"""The same before `synced`, while a snapshot may wait for its turn."""

_CHANGES: dict[str, Literal["put", "delete", "expire"]] = {"put": "put", "delete": "delete", "expire": "expire"}


class Step(NamedTuple):
    event: Event | None
    position: str | None
    """The position right after it, if there is one."""
    confirms: bool = False
    """Whether the stream has caught up, and all its shards answer."""


class _Delivery:
    def __init__(self, has_snapshot: bool, after: str | None) -> None:
        self.ready: deque[Step] = deque()
        self.resume_at = after
        self._has_snapshot = has_snapshot
        self._held: list[Step] = []
        self._held_bytes = 0
        self._is_ahead = False
        """Whether events have passed that no position covers."""

    def can_resume(self) -> bool:
        """Returns whether another connection would go on without a reset."""
        return bool(self.resume_at) and not self._is_ahead

    def receive(self, step: Step, size: int) -> None:
        if step.event or step.position:
            self._held.append(step)
            self._held_bytes += size
        if step.position:
            self.resume_at, self._is_ahead = step.position, False
        elif self._is_ahead or (self._has_snapshot and not self.resume_at) or self._held_bytes > MAX_HELD_BYTES:
            self._is_ahead |= bool(self._held)
        else:
            return
        self.ready.extend(self._held)
        self._held, self._held_bytes = [], 0

    def reset(self) -> None:
        self._held, self._held_bytes, self._is_ahead, self.resume_at = [], 0, False, None
        self.ready.append(Step(Event("reset"), None))

    def interrupt(self) -> None:
        self._held, self._held_bytes = [], 0
        # Another snapshot would not tell of the cells that were deleted since the first one showed them.
        if self._is_ahead:
            self.reset()


class _Link:
    """One connection of a watch."""

    def __init__(self, node: Node, stream: Stream, headers: dict[str, str]) -> None:
        self.node = node
        self.stream = stream
        self.headers = headers
        self.opened_at = clock()
        self.is_synced = False
        self.rest = b""
        self.waits_since: float | None = None


class AsyncWatch(Shared):
    """The changes of some cells, as an iterator of `Event`. It moves to another node when its own fails.

    Each change comes exactly once, or else the event `reset` does. Only the changes of one row are in order. The watch
    connects when it is entered by `with`, or else when it is asked for its first event.
    """

    def __init__(self, connection: Connection, table: str, query: Query, snapshot: bool, after: str | None) -> None:
        self.position = after
        """The last position that was passed, for `after`. Resuming there may repeat events, and loses none."""
        self._connection = connection
        self._path = f"/watch/{_checks.segment(table)}"
        progress = _checks.duration_text(connection.heartbeat)
        self._query = {**query, "start": "snapshot" if snapshot else None, "progress": progress}
        self._delivery = _Delivery(snapshot, after)
        self._link: _Link | None = None
        self._schedule = Schedule(MAX_BACKGROUND_REST_SECONDS)
        self._next = (connection.first_node(), 0.0)
        self._troubled_since: float | None = None
        self._is_closed = False
        self._on_outage: Callable[[QuoringError], None] = _warn
        connection.watches.add(self)

    def __del__(self) -> None:
        self._disconnect()

    @property
    def is_synced(self) -> bool:
        """Whether the watch has a connection that has caught up."""
        self._connection.settle(is_call=False)
        link = self._link
        return link is not None and link.is_synced

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        while step := await self._step():
            if step.event:
                return step.event
        raise StopAsyncIteration

    async def _begin_block(self) -> None:
        """Waits until the watch covers every later write."""
        if self._is_closed:
            raise QuoringError("the watch is closed; make a new one")
        while not (self._delivery.ready or self._delivery.resume_at or self._is_closed):
            await self._advance_in_turn()
        first = self._delivery.ready[0] if self._delivery.ready else None
        if first and not (first.event and first.event.key):
            self.position = self.position or first.position

    async def _end(self) -> None:
        await self.close()

    async def close(self) -> None:
        """Ends the iteration, also one that waits in another thread or task."""
        self._is_closed = True
        if link := self._link:
            link.stream.close()

    def move(self, is_forked: bool) -> None:
        self._disconnect()

    def resume(self) -> None:
        self._next = (self._connection.current, 0.0)

    async def _step(self) -> Step | None:
        """Returns the next event or position, and `None` once the watch is closed."""
        while not self._is_closed:
            try:
                step = self._delivery.ready.popleft()
            except IndexError:
                pass
            else:
                is_reset = step.event is not None and step.event.kind == "reset"
                self.position = None if is_reset else step.position or self.position
                return step
            await self._advance_in_turn()
        self._disconnect()
        return None

    async def _advance_in_turn(self) -> None:
        """Two readers at once would each connect, and so deliver events twice."""
        turn, ticket = self._connection.turn_of(self), Ticket(clock())
        try:
            await turn.enter(ticket, math.inf)
            if not self._delivery.ready and not self._is_closed:
                await self._advance()
        finally:
            turn.leave(ticket)

    async def _follow(self, zone: Zone) -> None:
        """Lets the watch begin in the client's zone, or return there.

        It moves only from a position, so it neither loses nor repeats an event. After a failure, the schedule chooses
        the node instead.
        """
        connection = self._connection
        await zone.follow(connection.nodes, connection.timeout)
        if link := self._link:
            moves = link.is_synced and self._delivery.can_resume() and zone.calls_back(link.node, connection.nodes)
        else:
            moves = self._troubled_since is None
        if moves:
            self._disconnect()
            self._schedule, self._next = Schedule(MAX_BACKGROUND_REST_SECONDS), (connection.first_node(), 0.0)

    async def _advance(self) -> None:
        if zone := self._connection.zone:
            await self._follow(zone)
        node = self._link.node if self._link else self._next[0]
        try:
            if self._link:
                await self._read(self._link)
            else:
                await self._connect(node)
        except NoAnswer as cause:
            self._fail(node, _failures.of_silence(node.url, cause))
        except Failure as failure:
            self._fail(node, failure)
        except (Exception, KeyboardInterrupt, SystemExit):
            # A signal's handler may raise between a read and its last event. A cancellation comes only before.
            self._disconnect()
            raise

    async def _connect(self, node: Node) -> None:
        connection = self._connection
        self._troubled_since = self._troubled_since or clock()
        await connection.runtime.sleep(self._next[1] - clock())
        if self._is_closed:
            return
        connection.check_open()
        if node.silent_at > self._troubled_since:
            self._next = (node := connection.first_node(), 0.0)
        query = {**self._query, "after": self._delivery.resume_at}
        request = Request("GET", self._path, query, headers={"Accept": "text/event-stream"})
        headers, waiting = connection.headers_of(node, request), node.begin_wait(clock(), PROBE_DELAY_SECONDS)
        try:
            stream = await node.pool.open(request.target(), headers, connection.timeout / 2)
            if stream.status != 200 or not stream.headers.get("Content-Type", "").startswith("text/event-stream"):
                raise connection.refusal(node, await _refusal(node, stream), headers)
        finally:
            node.end_wait(waiting)
        node.heard_at, connection.has_answered = clock(), True
        self._link = _Link(node, stream, headers)
        await connection.discover(node)

    async def _read(self, link: _Link) -> None:
        heartbeat = self._connection.heartbeat
        limit = heartbeat + (PROGRESS_GRACE_SECONDS if link.is_synced else SYNC_SECONDS)
        # The wait goes on across cancelled reads.
        link.waits_since = since = link.waits_since or clock()
        if link.node.silent_at > since:
            raise NoAnswer("it does not even answer a probe")
        waiting = link.node.begin_wait(since, heartbeat)
        try:
            received = await link.stream.read(max(since + limit - clock(), PROBE_DELAY_SECONDS))
        finally:
            link.node.end_wait(waiting)
        if not received:
            raise NoAnswer("its stream has ended")
        link.node.heard_at, link.waits_since = clock(), None
        *frames, link.rest = (link.rest + received).split(b"\n\n")
        if len(link.rest) > MAX_EVENT_BYTES:
            raise NoAnswer("an event is endless", is_lasting=True)
        for frame in frames:
            try:
                self._receive(link, frame)
            except (ValueError, LookupError, TypeError, AttributeError) as error:
                pass_on_interruption(error)
                raise _failures.of_foreign(link.node.url, Response(200, {}, frame)) from None

    def _receive(self, link: _Link, frame: bytes) -> None:
        # Only a line feed ends a line. A value may have the other characters at which Python splits text.
        fields = {name: value.strip() for name, _, value in (line.partition(b":") for line in frame.split(b"\n"))}
        kind, position = fields.get(b"event", b"").decode(), fields.get(b"id", b"").decode() or None
        event = None
        if kind in _CHANGES:
            cell = json.loads(fields[b"data"])
            event = Event(_CHANGES[kind], cell["row"], cell["column"], cell["version"], value_in(cell))
            event.content_type, event.expires_at = cell.get("content_type"), expiry_in(cell)
            event.too_large, event.txn = cell.get("too_large", False), cell.get("txn")
        elif kind == "synced":
            event, link.is_synced, self._troubled_since = Event("synced"), True, None
        elif kind == "reset":
            link.is_synced = False
            return self._delivery.reset()
        elif kind == "problem":
            failure = _failures.of_problem(json.loads(fields[b"data"]), int(fields.get(b"retry", 0)) / 1000)
            if failure.remedy is Remedy.NONE and failure.error.status not in (401, 403):
                failure.remedy = Remedy.REST_NODE
            raise self._connection.refusal(link.node, failure, link.headers)
        self._delivery.receive(Step(event, position, link.is_synced and kind in ("synced", "progress")), len(frame))

    def _disconnect(self) -> None:
        link, self._link = self._link, None
        if link:
            link.stream.close()
        self._delivery.interrupt()

    def _fail(self, node: Node, failure: Failure) -> None:
        """Closes the connection, and raises the error unless another connection is to be tried."""
        connection, now = self._connection, clock()
        # Nodes that end every stream at once must meet growing pauses.
        if self._link and now > self._link.opened_at + _failures.MAX_PAUSE_SECONDS:
            self._schedule = Schedule(MAX_BACKGROUND_REST_SECONDS)
        self._disconnect()
        if self._is_closed:
            return
        if failure.error.status == 410 and failure.problem and self._delivery.resume_at:
            return self._delivery.reset()
        # The events that came before the failure are delivered first. The next connection meets it again.
        if failure.remedy is Remedy.NONE and self._delivery.ready:
            return
        is_lasting = failure.remedy is Remedy.NONE
        self._next = (node, math.inf) if is_lasting else connection.pass_over(self._schedule, node, failure)
        self._troubled_since = self._troubled_since or now
        is_overdue = self._next[1] > self._troubled_since + connection.timeout
        if math.isinf(self._next[1]) or (is_overdue and not connection.has_answered):
            self._schedule, self._next = Schedule(MAX_BACKGROUND_REST_SECONDS), (connection.first_node(), 0.0)
            self._troubled_since = None
            raise failure.error from None
        if is_overdue:
            self._on_outage(failure.error)
            self._troubled_since = now


def _warn(error: QuoringError) -> None:
    log.warning("the watch is still trying to reconnect: %s", error)


async def _refusal(node: Node, stream: Stream) -> Failure:
    body, deadline = b"", clock() + PROGRESS_GRACE_SECONDS
    try:
        while len(body) < READ_BYTES and (piece := await stream.read(deadline - clock())):
            body += piece
    except NoAnswer:
        # The status alone still says more than a broken connection would.
        pass
    finally:
        stream.close()
    return _failures.of_response(node.url, Response(stream.status, stream.headers, body))
