"""Lets a client's functions take turns for the keys and ranges that they compete for. No result depends on this.

A call waits in the lines of all its keys, and holds none meanwhile. All lines have one order, by age, so calls cannot
wait for each other in a circle. But a function may run a further function during its turn. That inner call goes to the
front, and does not wait for a holder that has an inner call too. For example, the holder of `a` needs `b` inside, and
the holder of `b` needs `a`. The second inner call takes its key at once, which costs the first holder one more run.

A function may also hang, or wait for a call in another thread. If a line stands still, its youngest call goes next.
"""

from __future__ import annotations

import bisect
import contextlib
import dataclasses
import itertools
import math
import threading
from collections.abc import Hashable, Iterable, Iterator
from contextvars import ContextVar
from operator import attrgetter

from ._flights import Flights
from ._runtime import Runtime, Signal, clock

LOOK_SECONDS = 0.05
"""How often the youngest call looks whether its line stands still."""
RUSH_SECONDS = 1.0
"""How long the youngest go first after the oldest call has run out of time in its turn. The next would expire, too.
A younger call does not prolong this time, or a trickle of cancelled calls would starve the old ones."""

_NUMBER = attrgetter("number")
_INNER_HEAD_START = 2**62
_running: ContextVar[Turn | None] = ContextVar("quoring function", default=None)


@dataclasses.dataclass(slots=True)
class _Line:
    waiting: list[Turn] = dataclasses.field(default_factory=list)
    holder: Turn | None = None
    freed: int = 0
    """The moment at which its last holder has left."""
    stalls_at: float = -math.inf
    served_at: float = -math.inf
    rushes_until: float = -math.inf

    def following(self) -> Turn:
        return self.waiting[-1 if clock() < self.rushes_until else 0]

    def admits(self, turn: Turn) -> bool:
        is_next = bool(turn.outer and self.holder.inner) if self.holder else self.following() is turn
        return is_next or (self.waiting[-1] is turn and self.stalls_at <= clock())

    def remove(self, turn: Turn) -> None:
        """Wakes only the calls that have something to do now, because each thread that wakes slows the holder."""
        at = bisect.bisect_left(self.waiting, turn.number, key=_NUMBER)
        if self.waiting[at : at + 1] == [turn]:
            del self.waiting[at]
            if 0 < at == len(self.waiting):
                self.waiting[-1].wake()
        if self.waiting and not self.holder:
            self.following().wake()


class Lines:
    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.by_key: dict[Hashable, _Line] = {}
        self.flights = Flights(runtime)
        self.last_loss: tuple[float, list[Hashable]] = (-math.inf, [])
        """When a commit has last failed, and its keys."""
        self.numbers = itertools.count()
        self.guard = threading.RLock()


class Turn:
    """One call's place in the lines. The call must `end` it in any case."""

    def __init__(self, lines: Lines) -> None:
        running = _running.get()
        self.outer: Turn | None = running if running and (running._own or running.outer) else None
        """The call whose function has made this one, if a turn is held meanwhile."""
        self.inner: set[Turn] = set()
        if self.outer:
            self.outer.inner.add(self)
        self.number: int = next(lines.numbers) - (_INNER_HEAD_START if self.outer else 0)
        self.signal: Signal | None = None
        self.is_woken = False
        self._lines = lines
        self._own: dict[Hashable, _Line] = {}
        self._seconds = 0.0
        self._is_waiting = False

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Encloses a run of the call's function."""
        before = _running.get()
        try:
            _running.set(self)
            yield
        finally:
            # A coroutine that is collected ends in another context.
            if _running.get() is self:
                _running.set(before)

    def ask(self, keys: Iterable[Hashable], seconds: float) -> bool:
        """Gives up any other keys, and asks to have these for some time. Returns whether the call has them now."""
        with self._lines.guard:
            self._leave()
            self._own = {key: self._lines.by_key.setdefault(key, _Line()) for key in keys}
            self._seconds, self._is_waiting = seconds, True
            for line in self._own.values():
                bisect.insort(line.waiting, self, key=_NUMBER)
            return self._take()

    def _take(self) -> bool:
        with self._lines.guard:
            self.is_woken = False
            if self._is_waiting and all(line.admits(self) for line in self._own.values()):
                self._is_waiting = False
                for line in self._own.values():
                    line.holder, line.stalls_at = self, clock() + self._seconds
                    line.remove(self)
            return not self._is_waiting

    async def wait(self, deadline: float, is_patient: bool) -> float:
        """Waits for the turn, or the deadline, which it returns. A patient call counts no time while its line moves."""
        grace = deadline - clock() if is_patient else -math.inf
        self.signal = self.signal or self._lines.runtime.signal()
        while self._is_waiting:
            deadline = max(deadline, *(line.served_at + grace for line in self._own.values()))
            if (left := deadline - clock()) <= 0 or self._take():
                break
            is_last = any(line.waiting[-1] is self for line in self._own.values())
            await self.signal.until(lambda: self.is_woken, min(left, LOOK_SECONDS) if is_last else left)
        return deadline

    def freed(self) -> int:
        """Returns the moment at which the last of its lines became free."""
        return max((line.freed for line in self._own.values()), default=0)

    def wake(self) -> None:
        self.is_woken = True
        if self.signal:
            self.signal.notify()

    def step_back(self) -> None:
        self._leave()
        self.number = next(self._lines.numbers)

    def end(self, is_served: bool) -> None:
        if self.outer:
            self.outer.inner.discard(self)
            self.outer = None
        for line in self._own.values():
            if is_served:
                line.served_at = clock()
            elif line.holder is self and all(self.number < other.number for other in line.waiting[:1]):
                line.rushes_until = clock() + RUSH_SECONDS
        self._leave()

    def _leave(self) -> None:
        with self._lines.guard:
            own, self._own = self._own, {}
            for key, line in own.items():
                if line.holder is self:
                    line.holder, line.stalls_at = None, clock() + self._seconds
                    line.freed = self._lines.flights.moment()
                line.remove(self)
                if not line.holder and not line.waiting and self._lines.by_key.get(key) is line:
                    del self._lines.by_key[key]
