"""Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others."""

from __future__ import annotations

import math
import random
from collections.abc import Awaitable, Callable, Hashable

from ._reads import Outdated, Reads, subject_of
from ._runtime import clock
from ._turns import Lines, Turn
from ._values import Members
from ._writes import Writes
from .ops import Condition

MIN_RUN_SECONDS = 0.004
MAX_BACKOFF_RUNS = 64
"""The backoff begins with two runs, and grows fourfold, because each lost run also slows the winner."""
MAX_BACKOFF_SECONDS = 0.5
AGING_SECONDS = 4.0
"""Within this time, a call's backoff shrinks to one run, so the calls that have lost for longest try most often."""
TURN_SECONDS = 0.1
"""A turn lasts this long, and three runs more."""
HOLD_SECONDS = 0.5
"""A call that has been losing for longer pauses outside its line, and joins it at the end."""


class Rivalry:
    def __init__(self, lines: Lines, seconds: float, is_patient: bool) -> None:
        self.turn = Turn(lines)
        self.conflicts = 0
        self.began = clock()
        self.deadline = self.began + seconds
        self._lines = lines
        self._is_patient = is_patient
        self._fastest = math.inf
        self._losses = 0
        self._losing_since = math.inf
        self._has_yielded = False
        self._joins_after: int | None = None

    async def read(self, name: Hashable, send: Callable[[], Awaitable[list[Members]]]) -> list[Members]:
        """Sends a read. The first read of a turn may take the answer to an equal one instead."""
        after, self._joins_after, flights = self._joins_after, None, self._lines.flights
        if after and (results := await flights.join(name, after, min(TURN_SECONDS, self.deadline - clock()))):
            return results
        return await (flights.offer(name, send) if self._lines.by_key else send())

    async def before_commit(self, reads: Reads, writes: Writes) -> None:
        """Ends a first run that would spoil a rival's turn, or fail after that rival's commit."""
        if self._losses or not (contested := reads.changed_by(writes.by_cell)):
            return
        took, (lost_at, lost) = clock() - self.began, self._lines.last_loss
        # The commit is not timed yet, and takes about twice as long as a read.
        if not self.conflicts and not self.turn.ask(contested, TURN_SECONDS + 6 * took):
            self._has_yielded, reads.failure = True, Outdated(next(iter(contested.values())))
            raise reads.failure
        # A winner reads again before any other client does, so without this gap it would win every race.
        if took > 2 * MIN_RUN_SECONDS and clock() < lost_at + AGING_SECONDS and not contested.keys().isdisjoint(lost):
            await self._pause(random.uniform(0, min(took, self.deadline - clock()) / 2))

    async def after_conflict(self, failed: Condition, reads: Reads, writes: Writes) -> bool:
        """Waits for the next run, and returns whether there is time for it."""
        self.conflicts += 1
        pause = 0.0
        if self.conflicts > 1 or (writes.by_cell and not self._has_yielded):
            pause, contested = self._back_off(), reads.changed_by(writes.by_cell)
            # Ranges with other bounds may overlap this one.
            keys = [*contested, *(subject_of(condition, has_bounds=False) for condition in contested.values())]
            self._lines.last_loss = clock(), [*contested]
            if clock() > self._losing_since + HOLD_SECONDS:
                self.turn.step_back()
                if not await self._pause(pause):
                    return False
                pause = 0
            # Functions that only read a key are no rivals. They join a line only for the sake of its writers.
            if self.conflicts > 1 and subject_of(failed) in self._lines.by_key:
                keys.append(subject_of(failed))
            if not self.turn.ask(keys, pause + TURN_SECONDS + 3 * self._fastest):
                pause = 0
        waiting_since = self._lines.flights.moment()
        self.deadline = await self.turn.wait(self.deadline, self._is_patient)
        self._joins_after = freed if (freed := self.turn.freed()) > waiting_since else None
        return await self._pause(pause)

    def _back_off(self) -> float:
        self._losses, self._losing_since = self._losses + 1, min(self._losing_since, clock())
        run = self._fastest = max(MIN_RUN_SECONDS, min(self._fastest, clock() - self.began))
        youth = max(0, 1 - (clock() - self._losing_since) / AGING_SECONDS)
        longest = min(run * min(4**self._losses // 2, MAX_BACKOFF_RUNS), MAX_BACKOFF_SECONDS)
        # A call may pause in its turn, so one slow run must not hold its line up for as long again.
        return random.uniform(0, min(run, MAX_BACKOFF_SECONDS) + youth * longest)

    async def _pause(self, seconds: float) -> bool:
        if clock() + seconds >= self.deadline:
            return False
        if seconds > 0:
            await self._lines.runtime.sleep(seconds)
        return True
