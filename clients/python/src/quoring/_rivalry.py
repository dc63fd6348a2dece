"""Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others."""

from __future__ import annotations

import math
import random
from collections.abc import Awaitable, Callable, Hashable, Iterable

from . import ops
from ._calls import Call
from ._reads import Outdated, Reads, key_of, subject_of
from ._runtime import clock
from ._turns import TURN_SECONDS, Lines, Turn
from ._values import Cell, Members, RowName
from ._writes import Writes
from .ops import Condition

MIN_RUN_SECONDS = 0.004
MAX_BACKOFF_SECONDS = 0.5
AGING_SECONDS = 4.0
"""Within this time, a call's backoff shrinks to one run, so the calls that have lost for longest try most often."""


def _names_read(conditions: Iterable[Condition]) -> set[Hashable]:
    # Ranges with other bounds may overlap this one.
    return {subject_of(condition, has_bounds=False) for condition in conditions}


def _names_written(written: Iterable[Cell | RowName]) -> set[Hashable]:
    rows = [ops.if_row_absent(name.table, name.row) for name in written]
    return _names_read([*rows, *(ops.if_absent(key_of(name)) for name in written if isinstance(name, Cell))])


class Rivalry:
    def __init__(self, lines: Lines, call: Call) -> None:
        self.turn = Turn(lines, call)
        self.conflicts = 0
        self._lines = lines
        self._call = call
        self._began = self._began_at = self._lost_run_at = self._backoff = 0.0
        self._losing_since = math.inf
        self._has_turn = self._has_yielded = False
        self._written: set[Hashable] = set()

    def begin_run(self) -> None:
        self._began, self._began_at = self._call.spent(), clock()
        self._has_turn, self._has_yielded = self.turn.is_held, False

    def has_met_outage(self) -> bool:
        """Returns whether the cluster has been late since the call's last lost run began."""
        return max(self._call.overdue_at, self.turn.last_overdue_of_rivals()) > self._lost_run_at

    async def read(self, name: Hashable, send: Callable[[], Awaitable[list[Members]]]) -> list[Members]:
        """Sends a read. The first read after a wait in a line may take the answer to an equal one instead."""
        after, self.turn.left_line, flights = self.turn.left_line, None, self._lines.flights
        if after is not None and (results := await flights.join(name, after, min(TURN_SECONDS, self._call.left()))):
            return results
        return await (flights.offer(name, send) if self._lines.by_key else send())

    async def before_commit(self, reads: Reads, writes: Writes) -> None:
        """Ends a first run that would spoil a rival's turn, or fail after that rival's commit."""
        if self._backoff or not (contested := reads.changed_by(writes.by_cell)):
            return
        took, (lost_at, lost) = self._call.spent() - self._began, self._lines.last_loss
        if not self.conflicts:
            # The commit is not timed yet.
            self._call.run = max(2 * took, MIN_RUN_SECONDS)
            if not self.turn.ask(contested, contested):
                self._has_yielded, reads.failure = True, Outdated(next(iter(contested.values())))
                raise reads.failure
        # A winner reads again before any other client does, so without this gap it would win every race.
        if took > 2 * MIN_RUN_SECONDS and clock() < lost_at + AGING_SECONDS and not contested.keys().isdisjoint(lost):
            await self._pause(random.uniform(0, min(took, self._call.left()) / 2))

    async def after_conflict(self, reads: Reads, writes: Writes) -> bool:
        """Waits for the next run, and returns whether there is time for it."""
        self.conflicts, self._lost_run_at = self.conflicts + 1, self._began_at
        if self._has_yielded:
            return await self.turn.wait()
        self._call.run = max(self._call.spent() - self._began, MIN_RUN_SECONDS)
        # The second run of a function that only reads fetches everything at one instant.
        if self.conflicts == 1 and not writes.by_cell:
            return True
        contested = reads.changed_by(writes.by_cell)
        self._lines.last_loss = clock(), [*contested]
        # A run that has met a contradiction may have ended before its writes.
        self._written = (_names_written(writes.by_cell) | _names_read(contested.values())) or self._written
        read = _names_read(reads.conditions)
        # First runs claim their ranges with the bounds.
        claims = read | {*map(subject_of, reads.conditions)}, self._written | contested.keys()
        pause = self._back_off()
        # At first the whole line backs off, because its calls would lose to the same outsider.
        if clock() < self._losing_since + MAX_BACKOFF_SECONDS:
            if self.turn.ask(*claims):
                self.turn.prolong(pause)
                return await self._pause(pause)
        else:
            self.turn.has_lost |= self._has_turn
            self.turn.leave()
            if not await self._pause(pause):
                return False
            self.turn.ask(*claims)
        return await self.turn.wait()

    def _back_off(self) -> float:
        """The bound begins with two runs, and grows fourfold, because each lost run also slows the winner."""
        run, self._losing_since = self._call.run, min(self._losing_since, clock())
        self._backoff = min(max(2 * run, 4 * self._backoff), MAX_BACKOFF_SECONDS)
        youth = max(0, 1 - (clock() - self._losing_since) / AGING_SECONDS)
        return random.uniform(0, min(run, MAX_BACKOFF_SECONDS) + youth * self._backoff)

    async def _pause(self, seconds: float) -> bool:
        if seconds >= self._call.left():
            return False
        if seconds > 0:
            await self._lines.runtime.sleep(seconds)
        return True
