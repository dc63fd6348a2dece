"""A local map that follows the flat keys with a prefix.

The map changes only at a position, and a new snapshot replaces it only once that snapshot is whole. For example, a
reset comes while the map has `a` and `b`, and `b` was deleted meanwhile. Readers see both keys, with a growing age,
until the snapshot is synced. Then they see only `a`, and never an empty map.

A copy that has come through a fork, or from another event loop, is not shown. For example, a server forks a worker a
day after it has loaded the application, and nothing has kept the copy current meanwhile.
"""

from __future__ import annotations

import math
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Self

from . import _checks
from ._blocks import Shared
from ._connection import Connection, log
from ._failures import MAX_PAUSE_SECONDS
from ._runtime import clock, not_begun
from ._values import Duration, Entry, Event
from ._watch import AsyncWatch
from .errors import QuoringError, Unavailable


class Copy(Mapping[str, Entry]):
    """The reads of a mirror. A mirror that is not ready raises `Unavailable`."""

    def _follower(self) -> Follower:
        raise NotImplementedError

    def __getitem__(self, key: str) -> Entry:
        follower = self._follower()
        with follower.guard:
            return follower.shown()[str.__str__(key) if isinstance(key, str) else key]

    def copy(self) -> dict[str, Entry]:
        """Returns all keys at one position, in the order of their names."""
        follower = self._follower()
        with follower.guard:
            entries = list(follower.shown().items())
        return dict(sorted(entries, key=lambda item: item[0]))

    def __iter__(self) -> Iterator[str]:
        return iter(self.copy())

    def items(self) -> ItemsView[str, Entry]:
        return self.copy().items()

    def values(self) -> ValuesView[Entry]:
        return self.copy().values()

    def __len__(self) -> int:
        follower = self._follower()
        with follower.guard:
            return len(follower.shown())

    @property
    def age(self) -> float:
        """The seconds since a node has last confirmed the copy. While all is well, that is below the `heartbeat`."""
        return clock() - self._follower().confirmed_at

    @property
    def error(self) -> QuoringError | None:
        """The last refusal since then, such as that of a revoked token, or an outage beyond the timeout."""
        return self._follower().error


class Follower:
    """Keeps a copy current, in the background."""

    def __init__(
        self, connection: Connection, watch: Callable[[], AsyncWatch], get: Callable[[str], Awaitable[Entry | None]]
    ) -> None:
        connection.settle()
        if connection.is_closing:
            raise QuoringError("the client is closed")
        self.guard = threading.RLock()
        """A signal's handler may read the mirror while its thread does."""
        self.signal = connection.runtime.signal()
        self.confirmed_at = -math.inf
        self.error: QuoringError | None = None
        self.generation = 0
        """How often the keys have changed."""
        self.has_copy = False
        self.is_inherited = False
        """Whether the mirror had a copy before its client moved."""
        self._began_at = -math.inf
        self._moves = 0
        self.is_closed = False
        self._connection = connection
        self._new_watch = watch
        self._get = get
        self._entries: dict[str, Entry] = {}
        self._watch: AsyncWatch | None = None
        self._cancel: Callable[[], object] | None = None
        self.ensure_running()
        connection.resources[id(self)] = self

    def ensure_running(self) -> Self:
        self._connection.settle(is_call=False)
        if self._cancel is None:
            with self.guard:
                if self._cancel is None and not self.is_closed:
                    self._began_at, self.error, moves = clock(), None, self._moves
                    cancel = self._connection.runtime.spawn("mirror", lambda: self._run(moves))
                    if cancel is not_begun:
                        self.error = Unavailable("the mirror has no thread or event loop in which to follow the store")
                    else:
                        self._cancel = cancel
        return self

    def is_decided(self) -> bool:
        return self.has_copy or self.error is not None or self.is_closed

    async def catch_up(self) -> None:
        """Waits for the first copy after a move. All readers share one timeout, so an outage does not delay each."""
        await self.signal.until(self.is_decided, self._began_at + self._connection.timeout - clock())

    def shown(self) -> dict[str, Entry]:
        if not self.has_copy:
            when = "in this process or event loop yet" if self.is_inherited else "yet"
            raise Unavailable(f"the mirror has no copy {when}; wait for it by wait_ready(), or enter it by 'with'")
        return self._entries

    def move(self, is_forked: bool) -> None:
        self.guard, self.signal, self._cancel = threading.RLock(), self._connection.runtime.signal(), None
        self.is_inherited, self.has_copy, self.confirmed_at = self.generation > 0, False, -math.inf
        # Under gevent, the parent's follower has come along, and must end.
        self._moves += 1
        if self._watch:
            self._watch._is_closed = True

    def resume(self) -> None:
        """The first read begins to follow the store, so a child that never reads the mirror costs nothing."""

    async def close(self) -> None:
        self._connection.settle()
        self.is_closed = True
        self._connection.resources.pop(id(self), None)
        if self._cancel:
            self._cancel()
        if watch := self._watch:
            await watch.close()
        self.signal.notify()

    async def _run(self, moves: int) -> None:
        while not self.is_closed and not self._connection.is_closing and moves == self._moves:
            self._watch = watch = self._new_watch()
            watch._on_outage = self._note
            try:
                if not self.is_closed:
                    await self._follow(watch)
            except QuoringError as error:
                self._note(error)
            finally:
                await watch.close()
            await self.signal.until(lambda: self.is_closed, MAX_PAUSE_SECONDS)

    def _note(self, error: QuoringError) -> None:
        if self.error is None and not self.is_closed:
            log.warning("the mirror is not current: %s", error)
        self.error = error
        self.signal.notify()

    async def _follow(self, watch: AsyncWatch) -> None:
        changes: dict[str, Entry | None] = {}
        is_in_snapshot = True
        while step := await watch._step():
            event = step.event
            if event and event.kind == "reset":
                changes, is_in_snapshot = {}, True
            elif event and event.key:
                # The versions of an earlier copy may be those of another cluster.
                known = changes.get(event.key, None if is_in_snapshot else self._entries.get(event.key))
                # Only a value that was fetched can be newer than its event.
                if known is None or known.version <= event.version:
                    changes[event.key] = await self._entry(event, known)
            if watch._is_closed:
                return
            if step.confirms or (step.position and not is_in_snapshot):
                self._publish(changes, is_in_snapshot, step.confirms)
                changes, is_in_snapshot = {}, False

    async def _entry(self, event: Event, known: Entry | None) -> Entry | None:
        if event.kind != "put":
            return None
        if event.value is not None:
            return Entry(event.key, event.value, event.version, event.content_type, event.expires_at)
        if known and known.version == event.version:
            return known
        # The value is too large for an event. If it is gone by now, a later event says so.
        return await self._get(event.key) or known

    def _publish(self, changes: dict[str, Entry | None], is_whole: bool, confirms: bool) -> None:
        with self.guard:
            if is_whole:
                self._entries = {}
            for key, entry in changes.items():
                if entry:
                    self._entries[key] = entry
                else:
                    self._entries.pop(key, None)
            if confirms:
                self.confirmed_at, self.error = clock(), None
            self.generation += bool(changes) or is_whole
            self.has_copy |= is_whole
        if changes or is_whole:
            self.signal.notify()


class AsyncMirror(Copy, Shared):
    """A mapping from keys to `Entry` that follows the store. `async with` waits for its first copy."""

    def __init__(self, follower: Follower) -> None:
        self._own = follower

    def _follower(self) -> Follower:
        return self._own.ensure_running()

    async def wait_ready(self, timeout: Duration | None = None) -> None:
        """Waits for the first whole copy. If the call raises, as for a refused token, the mirror goes on trying."""
        self._own._connection.settle()
        follower, seconds = self._follower(), _checks.patience(timeout, "timeout")
        await follower.signal.until(follower.is_decided, seconds)
        if not follower.has_copy:
            if follower.is_closed:
                raise QuoringError("the mirror is closed")
            raise follower.error or TimeoutError(f"the mirror has no copy after {seconds:g} s")

    async def changes(self) -> AsyncIterator[dict[str, Entry]]:
        """Yields a copy at once, and then after each change. A slow caller skips to the newest copy."""
        await self.wait_ready()
        follower, seen = self._follower(), 0

        def has_news() -> bool:
            return (follower.has_copy and follower.generation != seen) or follower.is_closed

        while await self._follower().signal.until(has_news, math.inf) and not follower.is_closed:
            seen = follower.generation
            yield self.copy()

    async def close(self) -> None:
        """Stops following. The last copy can still be read."""
        await self._own.close()

    async def _begin_block(self) -> None:
        if self._own.is_closed:
            raise QuoringError("the mirror is closed; make a new one")
        await self.wait_ready()

    async def _end(self) -> None:
        await self.close()
