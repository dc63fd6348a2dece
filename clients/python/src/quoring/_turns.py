"""Lets a client's functions take turns, as docs/internals/clients.md describes. No result depends on this.

Two calls are rivals if one writes what the other reads. A call waits in a line only for an older rival that has its
turn, and holds nothing meanwhile. So the oldest call never starves, and calls cannot wait in a circle. For example, a
transfer from `a` to `b` waits for `a`, while younger calls use `b`. Once `a` is free, the transfer has its turn. It
lets the younger holder of `b` end its run, and all other users of `b` wait.
"""

from __future__ import annotations

import bisect
import dataclasses
import itertools
import math
import threading
from collections.abc import Hashable, Iterable
from operator import attrgetter

from ._calls import Call
from ._flights import Flights
from ._runtime import Runtime, Signal, clock

TURN_SECONDS = 0.1
TURN_RUNS = 3
"""A turn lasts `TURN_SECONDS`, and this many runs more."""

_RANK = attrgetter("rank")
_Claim = tuple[Hashable, bool]
"""The name of a key, row or range, and whether the call writes it rather than reads it."""


@dataclasses.dataclass(slots=True)
class _Line:
    """The calls that have a turn with one claim, and the rivals that wait for them, oldest first."""

    holders: list[Turn] = dataclasses.field(default_factory=list)
    waiting: list[Turn] = dataclasses.field(default_factory=list)
    served_at: float = -math.inf
    overdue_at: float = -math.inf

    def last_overdue(self) -> float:
        return max([self.overdue_at, *(holder.call.last_overdue() for holder in self.holders)])

    def note_served(self, served: Turn) -> None:
        """Stops only the clocks of younger calls. A loser that others keep passing would otherwise never end."""
        if not (older := bisect.bisect_left(self.waiting, served.rank, key=_RANK)):
            self.served_at = clock()
            return
        for turn in self.waiting[older:]:
            turn._served_at = clock()

    def advance(self) -> None:
        at = 0
        while at < len(self.waiting):
            if (turn := self.waiting[at]).admit() or turn.line is not self:
                continue
            # The holder that keeps this call waiting keeps all younger ones waiting too.
            if not any(holder.has_lost for holder in self.holders):
                return
            at += 1


class Lines:
    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.by_key: dict[_Claim, _Line] = {}
        self.flights = Flights(runtime)
        self.last_loss: tuple[float, list[Hashable]] = (-math.inf, [])
        """When a commit has last failed, and its keys."""
        self.numbers = itertools.count()
        self.guard = threading.RLock()


class Turn:
    """One call's place in the lines. The call must `end` it in any case."""

    def __init__(self, lines: Lines, call: Call) -> None:
        outer = call.outer and call.outer.turn
        self._outer: Turn | None = outer if outer and (outer._held or outer._outer) else None
        """The call whose function has made this one, if a turn is held meanwhile. This call counts as older."""
        depth = self._outer.rank[0] - 1 if self._outer else 0
        self.rank: tuple[int, float, int] = (depth, call.age, next(lines.numbers))
        self.line: _Line | None = None
        self.left_line: int | None = None
        """The moment at which it has got its turn, if it has waited for that in a line."""
        self.has_lost = False
        """Whether the call keeps losing, even in its turn."""
        self._lines = lines
        self.call = call
        self._claims: list[_Claim] = []
        self._held: dict[_Claim, _Line] = {}
        self._inner: set[Turn] = set()
        self._awaited: set[Turn] = set()
        """The younger rivals whose runs were under way when this call got its turn."""
        self._awaiting: list[Turn] = []
        self._ends_at = self._served_at = self._joined_at = -math.inf
        self._signal: Signal | None = None
        self._is_woken = self._has_awaited = False
        call.turn = self
        if self._outer:
            self._outer._inner.add(self)

    @property
    def is_held(self) -> bool:
        return bool(self._held)

    @property
    def served_at(self) -> float:
        return max(self._served_at, line.served_at) if (line := self.line) else self._served_at

    def _length(self) -> float:
        return TURN_SECONDS + TURN_RUNS * self.call.run

    def ask(self, read: Iterable[Hashable], written: Iterable[Hashable]) -> bool:
        """Asks for a turn with these claims in place of any others. Returns whether the call may run now."""
        with self._lines.guard:
            self._claims = [(name, False) for name in read] + [(name, True) for name in written]
            return self._renew(awaits=True)

    def prolong(self, seconds: float) -> None:
        self._ends_at += seconds

    def last_overdue_of_rivals(self) -> float:
        """A call may also wait for rivals outside any line: for younger ones, or for one whose turn has run out."""
        with self._lines.guard:
            lines = [self._lines.by_key.get((name, not is_write)) for name, is_write in self._claims]
            return max((line.last_overdue() for line in lines if line), default=-math.inf)

    def leave(self) -> None:
        """Gives the turn to a call that has not lost, or else several losers would keep it among themselves."""
        with self._lines.guard:
            self._ends_at = -math.inf
            for line in self._held.values():
                if following := next((turn for turn in line.waiting if not turn.has_lost), None):
                    following.admit()
            self.ask((), ())

    def _renew(self, awaits: bool) -> bool:
        """Gives the turn up and asks again. No younger call gets in between."""
        held, self._held, self._has_awaited = self._held, {}, False
        self._awaited.clear()
        for line in held.values():
            line.holders.remove(self)
            line.overdue_at = max(line.overdue_at, self.call.overdue_at)
        while self._awaiting:
            (older := self._awaiting.pop())._awaited.discard(self)
            older._wake()
        if self.line:
            self._move_to(None)
        if self._claims:
            self.admit(awaits)
        for claim, line in held.items():
            if line.waiting:
                line.advance()
            if not line.holders and not line.waiting and self._lines.by_key.get(claim) is line:
                del self._lines.by_key[claim]
        return not self.line and not self._awaited

    def admit(self, awaits: bool = True) -> bool:
        """Takes the turn, or else joins the line of a rival that the call must wait for."""
        by_key, now, running = self._lines.by_key, clock(), []
        opposite = [by_key.get((name, not is_write)) for name, is_write in self._claims]
        for line in self.line, *opposite:
            for holder in line.holders if line else ():
                if holder._ends_at <= now or (holder.has_lost and holder.call.run > TURN_RUNS * self.call.run):
                    continue
                if holder.rank < self.rank:
                    self._move_to(line)
                    return False
                # A rival that waits for other calls may be waiting for this one.
                if awaits and not holder._inner and not holder._awaited:
                    running.append(holder)
        self.left_line = self._lines.flights.moment() if self.line else None
        self._move_to(None)
        self._awaited, self._has_awaited = set(running), bool(running)
        self._ends_at = now + self._length() * (2 if running else 1)
        for holder in self._awaited:
            holder._awaiting.append(self)
        for claim in self._claims:
            self._held[claim] = line = by_key.get(claim) or by_key.setdefault(claim, _Line())
            line.holders.append(self)
        self._wake()
        return True

    def _move_to(self, line: _Line | None) -> None:
        if (last := self.line) is line:
            return
        if last:
            self._served_at = self.served_at
            if (overdue_at := last.last_overdue()) > self._joined_at:
                self.call.overdue_at = max(self.call.overdue_at, overdue_at)
            del last.waiting[at := bisect.bisect_left(last.waiting, self.rank, key=_RANK)]
            if 0 < at == len(last.waiting):
                last.waiting[-1]._wake()
        self.line, self._joined_at = line, clock()
        if line:
            bisect.insort(line.waiting, self, key=_RANK)
            if line.waiting[-1] is self:
                self._wake()

    def _wake(self) -> None:
        self._is_woken = True
        if self._signal:
            self._signal.notify()

    async def wait(self) -> bool:
        """Waits for the turn, and returns whether it has come in time."""
        signal = self._signal = self._signal or self._lines.runtime.signal()
        with self.call.waiting(self, is_line=True):
            while (left := self.call.left()) > 0:
                with self._lines.guard:
                    self._is_woken = False
                    if (seconds := self._patience(left)) is None:
                        return True
                if not await signal.until(lambda: self._is_woken, min(seconds, left)):
                    self._look()
        return False

    def _patience(self, left: float) -> float | None:
        """Returns how long the call sleeps before it looks for itself, or `None` if it may run."""
        if self._awaited and (seconds := self._ends_at - self._length() - clock()) > 0:
            return seconds
        # An older rival may have got its turn while this call was waiting for younger ones.
        if not self.line and (not self._has_awaited or self._renew(awaits=False)):
            return None
        # Each thread that wakes slows the holder, so only the youngest call looks whether the holder's turn is over.
        return TURN_SECONDS if self.line and self.line.waiting[-1] is self else max(left / 2, TURN_SECONDS)

    def _look(self) -> None:
        with self._lines.guard:
            if not (line := self.line):
                return
            if self.call.left() <= self.call.seconds / 2:
                for holder in line.holders:
                    holder.has_lost |= holder.call.run > self._length()
            self.admit()

    def end(self, is_served: bool) -> None:
        with self._lines.guard:
            if self._outer:
                self._outer._inner.discard(self)
            self._outer, self._claims, self._ends_at, self.call.turn = None, [], -math.inf, None
            for line in self._held.values():
                if is_served and line.waiting:
                    line.note_served(self)
                # Under overload the oldest calls are cancelled in their turns, and only young ones have time to finish.
                if not is_served and line.waiting:
                    line.waiting[-1].admit()
            self._renew(awaits=False)
