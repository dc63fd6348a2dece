"""Runs a function as a transaction, again and again until what it has read still holds at its commit.

The reads of one run are no snapshot. For example, a function reads one account before a transfer and the other one
after it, and raises an error about the sum. So whatever ends a run counts only if all its reads hold at one instant.
"""

from __future__ import annotations

import math
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from . import _checks
from ._connection import is_passing
from ._reads import Outdated, Reads, subject_of
from ._runtime import Runtime, clock
from ._source import Send, Source
from ._transactions import Transactions
from ._turns import Turn
from ._tx import AsyncTransaction
from ._values import Duration, Members
from ._writes import Writes
from .errors import Conflict, OutcomeUnknown, QuoringError, Unavailable
from .ops import Condition, Operation

T = TypeVar("T")
Function = Callable[[AsyncTransaction], Awaitable[T]]
Fences = Callable[[], list[Condition]]
"""Returns the condition of a held lock, if there is one. Raises an error if the lock is known to be lost."""

MIN_RUN_SECONDS = 0.004
MAX_BACKOFF_RUNS = 32
MAX_BACKOFF_SECONDS = 0.5
AGING_SECONDS = 4.0
"""Within this time, a call's backoff shrinks to two runs, so the calls that have lost for longest try most often."""
TURN_SECONDS = 0.1
"""A turn lasts this long, and three runs more."""
MIN_REQUEST_SECONDS = 3.0
"""A commit that the deadline cut off would turn a plain conflict into an unknown outcome."""


class _Rivalry:
    """Decides when a function runs. Rivals in this client take turns, and a backoff separates those in others."""

    def __init__(self, turn: Turn) -> None:
        self.turn = turn
        self.conflicts = 0
        self.began = clock()
        self._fastest = math.inf
        self._losses = 0
        self._losing_since = math.inf
        self._has_yielded = False

    def claim(self, reads: Reads, writes: Writes) -> None:
        """Ends a first run that would spoil a rival's turn, or fail after that rival's commit."""
        if self.conflicts or not (contested := reads.changed_by(writes.by_cell)):
            return
        # The commit is not timed yet, and takes about twice as long as a read.
        if not self.turn.ask(contested, TURN_SECONDS + 6 * (clock() - self.began)):
            self._has_yielded, reads.failure = True, Outdated(next(iter(contested.values())))
            raise reads.failure

    def note_conflict(self, failed: Condition, reads: Reads, writes: Writes) -> float:
        """Asks for the turn of the next run, and returns the pause with which that turn begins."""
        self.conflicts += 1
        if self.conflicts == 1 and (self._has_yielded or not writes.by_cell):
            return 0
        self._losses, self._losing_since = self._losses + 1, min(self._losing_since, clock())
        run = self._fastest = max(MIN_RUN_SECONDS, min(self._fastest, clock() - self.began))
        youth = 1 - (clock() - self._losing_since) / AGING_SECONDS
        longest = min(run * min(2**self._losses, MAX_BACKOFF_RUNS), MAX_BACKOFF_SECONDS) * youth
        pause = random.uniform(0, max(2 * run, longest))
        # One change of a key that many functions only read does not make them rivals.
        keys = [*reads.changed_by(writes.by_cell), *([subject_of(failed)] if self.conflicts > 1 else [])]
        # A call that has to wait has lost to a rival in this client.
        return pause if self.turn.ask(keys, pause + TURN_SECONDS + 3 * run) else 0


async def transact(data: Transactions, function: Function[T], timeout: Duration | None, fences: Fences = list) -> T:
    connection = data._connection
    seconds = connection.timeout if timeout is None else _checks.seconds(timeout, "timeout")
    connection.settle()
    deadline, rivalry, is_served = clock() + seconds, _Rivalry(Turn(connection.lines)), False
    late = Unavailable(f"the transaction was not applied, because it has taken more than {seconds:g} s")

    async def send(items: Sequence[Condition | Operation]) -> list[Members]:
        if (left := deadline - clock()) <= 0:
            raise late
        return await data._txn(items, None, max(left, MIN_REQUEST_SECONDS))

    source = Source(send)
    try:
        while True:
            reads, writes, rivalry.began = Reads(source, len(fences())), Writes(), clock()
            try:
                await source.begin_run()
                result = await _run(function, (reads, writes), send, fences, rivalry, connection.runtime)
                is_served = True
                return result
            except (Outdated, Unavailable) as error:
                if error is late and rivalry.conflicts:
                    break
                # The error may also be that of an enclosing function's transaction.
                if error is not reads.failure or not isinstance(error, Outdated):
                    raise
                last = error
            except Exception as error:
                # A function that refuses a sold-out order moves its line on, too.
                is_served = not (isinstance(error, QuoringError) and is_passing(error))
                raise
            source.end_run(bool(writes.by_cell))
            pause = rivalry.note_conflict(last.condition, reads, writes)
            deadline = await rivalry.turn.wait(deadline, seconds if timeout is None else 0)
            if clock() + pause >= deadline:
                break
            if pause:
                await connection.runtime.sleep(pause)
    finally:
        rivalry.turn.leave(is_served)
    runs = rivalry.conflicts
    conflict = Conflict(f"the transaction has met a conflict in {runs} runs within {seconds:g} s; at last, {last}")
    conflict.failed = last.failed
    raise conflict


async def _run(
    function: Function[T], run: tuple[Reads, Writes], send: Send, fences: Fences, rivalry: _Rivalry, runtime: Runtime
) -> T:
    """Runs a function once, and commits. Raises `Outdated` if it must run again."""
    reads, writes = run

    async def commit(operations: list[Operation]) -> None:
        # One request reads at one instant. A lock that is still held was held at that instant, too.
        conditions = reads.conditions if operations or reads.source.answers > 1 else []
        if not (fence := fences()) and not operations and not conditions:
            return
        try:
            await send([*fence, *conditions, *operations])
        except Conflict as error:
            if not isinstance(error.failed, Condition) or error.failed in fence:
                raise
            reads.failure = Outdated(error.failed)
            raise reads.failure from None

    try:
        try:
            result = await function(AsyncTransaction(reads, writes))
        finally:
            reads.has_ended = True
        # A task that the function has started and forgotten fails the run with its first call.
        await runtime.sleep(0)
        reads.check_complete()
    except Exception:
        failure = reads.failure
        if isinstance(failure, Outdated) or (isinstance(failure, QuoringError) and is_passing(failure)):
            raise failure from None
        await commit([])
        raise
    rivalry.claim(reads, writes)
    try:
        await commit(writes.operations())
    except OutcomeUnknown as error:
        # Another run would send another request, so the key is of no use.
        error.idempotency_key = None
        raise
    except (QuoringError, ValueError) as error:
        # Writes that break a bound or a limit may come from inconsistent reads, too.
        is_final = isinstance(error, QuoringError) and (is_passing(error) or isinstance(error.failed, Condition))
        if writes.by_cell and not is_final:
            await commit([])
        raise
    return result
