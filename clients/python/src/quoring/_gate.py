"""Lets a bounded number of callers in, the oldest first."""

from __future__ import annotations

import bisect
import contextlib
import math
import threading
from operator import attrgetter

from ._calls import running_call
from ._runtime import Runtime, Signal, clock

_AGE = attrgetter("age")


class Ticket:
    """One caller's claim. The caller must `leave` with it in any case, so no interruption can lose a place."""

    __slots__ = ("age", "signal", "since")

    def __init__(self, since: float) -> None:
        self.since = self.age = since
        self.signal: Signal | None = None


class Gate:
    def __init__(self, runtime: Runtime, places: int) -> None:
        self.served_at = -math.inf
        """When the cluster has last served a caller inside."""
        self._runtime = runtime
        self._places = places
        self._inside: set[Ticket] = set()
        self._queue: list[Ticket] = []
        self._guard = threading.RLock()

    def try_enter(self, ticket: Ticket) -> bool:
        """Takes a free place, or else joins the queue."""
        with self._guard:
            if len(self._inside) < self._places:
                self._inside.add(ticket)
                return True
            ticket.signal = self._runtime.signal()
            # Otherwise each function of a burst would get one request further before the first one ends.
            if call := running_call():
                ticket.age = min(ticket.age, call.age)
            bisect.insort(self._queue, ticket, key=_AGE)
            return False

    async def enter(self, ticket: Ticket, seconds: float) -> bool:
        return self.try_enter(ticket) or await self._wait(ticket, seconds)

    async def _wait(self, ticket: Ticket, seconds: float) -> bool:
        assert ticket.signal
        return await ticket.signal.until(lambda: ticket in self._inside, seconds)

    async def wait_while_served(self, ticket: Ticket, seconds: float, until: float = math.inf) -> float | None:
        """Waits in the queue. Returns from when the caller's time counts, or `None` if that time is over.

        Time counts only since the cluster has last served a caller ahead. For example, 10,000 puts with a timeout of
        15 s all succeed at 500 a second. If the cluster is down, they all fail after 15 s.
        """
        with call.waiting(self) if (call := running_call()) else contextlib.nullcontext():
            while (left := min((began := max(ticket.since, self.served_at)) + seconds, until) - clock()) > 0:
                if ticket in self._inside:
                    return began
                await self._wait(ticket, left)
        return None

    def leave(self, ticket: Ticket) -> None:
        with self._guard:
            if ticket in self._inside:
                self._inside.remove(ticket)
            elif ticket in self._queue:
                self._queue.remove(ticket)
            if not self._queue or len(self._inside) >= self._places:
                return
            self._inside.add(following := self._queue.pop(0))
        assert following.signal
        following.signal.notify()
