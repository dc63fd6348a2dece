"""Lets a call that has just got its turn use the read that another call has under way.

A worker that has committed begins its next call at once, whose first run reads the hot key and joins the line. The
next in line needs that same read. It may take the answer if the request was sent after its turn became free: that read
then takes effect within its own call, after its last run, and after the last commit of its line.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Awaitable, Callable, Hashable

from ._runtime import Runtime, Signal
from ._values import Members


@dataclasses.dataclass(slots=True)
class _Flight:
    sent: int
    signal: Signal
    results: list[Members] | None = None
    has_ended: bool = False


class Flights:
    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._newest: dict[Hashable, _Flight] = {}
        self._moments = itertools.count()

    def moment(self) -> int:
        """Returns a number that grows with each call. A clock may give two events the same time."""
        return next(self._moments)

    async def join(self, name: Hashable, after: int, seconds: float) -> list[Members] | None:
        """Returns the answer to a read that was sent after a moment, or `None` if the caller needs its own request."""
        if not (flight := self._newest.get(name)) or flight.sent < after:
            return None
        await flight.signal.until(lambda: flight.has_ended, seconds)
        return flight.results

    async def offer(self, name: Hashable, send: Callable[[], Awaitable[list[Members]]]) -> list[Members]:
        flight = _Flight(self.moment(), self._runtime.signal())
        try:
            self._newest[name] = flight
            flight.results = await send()
            return flight.results
        finally:
            if self._newest.get(name) is flight:
                self._newest.pop(name, None)
            flight.has_ended = True
            flight.signal.notify()
