"""A call of `transact` as its requests see it: its age, its clock, and the runs whose function makes a request."""

from __future__ import annotations

import contextlib
import dataclasses
import math
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Protocol, TypeVar

from ._nodes import PROBE_DELAY_SECONDS
from ._runtime import clock

if TYPE_CHECKING:
    from ._outside import OutsideWrites
    from ._turns import Turn

T = TypeVar("T")

COMMIT_READS = 3
"""A commit across shards takes about as long as this many reads."""


class Queue(Protocol):
    @property
    def served_at(self) -> float:
        """When the cluster has last served a caller ahead."""


@dataclasses.dataclass(slots=True)
class Scope:
    """On whose behalf a thread or task makes its requests."""

    call: Call
    runs: tuple[OutsideWrites, ...]
    """The runs that a write would be outside of, outermost first."""
    is_transaction: bool
    """Whether the requests are those of the call's own transaction."""

    async def around(self, work: Callable[..., Awaitable[T]], *arguments: object) -> T:
        before = _scope.get()
        try:
            _scope.set(self)
            return await work(*arguments)
        finally:
            # A coroutine that is collected ends in another context.
            if _scope.get() is self:
                _scope.set(before)


_scope: ContextVar[Scope | None] = ContextVar("quoring function", default=None)
current_scope: Callable[[], Scope | None] = _scope.get


def running_call() -> Call | None:
    """Returns the call whose function runs here. A task that a function has started may outlive that call."""
    scope = _scope.get()
    return scope.call if scope and not scope.call.has_ended else None


class Call:
    """The clock stops in a queue up to the moment at which the cluster has last served a caller ahead.

    For example, a call with a timeout of 15 s waits for a minute behind a burst, and has spent nothing. If the cluster
    stops serving that burst, the call ends 15 s later.
    """

    def __init__(self, seconds: float, is_patient: bool) -> None:
        self.outer = running_call()
        self.seconds = seconds
        self.has_ended = False
        self.turn: Turn | None = None
        self.run = 0.0
        """How long its last run has taken."""
        self.overdue_at = -math.inf
        """When a request of this call, or of one that it has waited for, was last overdue."""
        self._is_patient = is_patient
        self._began = self._stopped_until = clock()
        self.age: float = self.outer.age if self.outer else self._began
        self._stopped = 0.0
        self._waits: list[tuple[Queue, float]] = []
        self._requests: list[float] = []
        self._allowance = seconds / 2
        """How long a request may take beyond the delay of a probe. The first has as long as an attempt."""

    def spent(self) -> float:
        for queue, since in self._waits and self._waits.copy():
            if (served_at := queue.served_at) > (start := max(since, self._stopped_until)):
                self._stopped, self._stopped_until = self._stopped + served_at - start, served_at
        return clock() - self._began - self._stopped

    def left(self) -> float:
        return self.seconds - self.spent()

    @contextlib.contextmanager
    def waiting(self, queue: Queue, is_line: bool = False) -> Iterator[None]:
        """Stops the clocks of this call and of those around it. A call with a timeout of its own counts a line."""
        wait, calls = (queue, clock()), list[Call]()
        call: Call | None = self
        while call:
            calls += [call] if call._is_patient or not is_line else []
            call = call.outer
        try:
            for call in calls:
                call._waits.append(wait)
            yield
        finally:
            for call in calls:
                call.spent()
                if wait in call._waits:
                    call._waits.remove(wait)

    def begin_request(self) -> float:
        """Returns what `end_request` must get in any case."""
        self._requests.append(sent := self.spent())
        return sent

    def end_request(self, sent: float, has_met_outage: bool) -> None:
        self._requests.remove(sent)
        if (took := self.spent() - sent) > PROBE_DELAY_SECONDS + self._allowance or has_met_outage:
            self.overdue_at = clock()
        self._allowance = min(self._allowance, COMMIT_READS * took)

    def last_overdue(self) -> float:
        """Returns `overdue_at`, with the requests that are still under way."""
        if (oldest := self._requests[:1]) and self.spent() - oldest[0] > PROBE_DELAY_SECONDS + self._allowance:
            self.overdue_at = clock()
        return self.overdue_at
