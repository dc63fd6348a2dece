"""Runs a function as a transaction, again and again until what it has read still holds at its commit.

The reads of one run are no snapshot. For example, a function reads one account before a transfer and the other one
after it, and raises an error about the sum. So whatever ends a run counts only if all its reads hold at one instant.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from . import _checks
from ._connection import is_passing
from ._reads import Outdated, Reads, Send
from ._runtime import Runtime, clock
from ._transactions import Transactions
from ._tx import AsyncTransaction
from ._values import Duration, Members
from ._writes import Writes
from .errors import Conflict, OutcomeUnknown, QuoringError, Unavailable
from .ops import Condition, Operation

T = TypeVar("T")
Function = Callable[[AsyncTransaction], Awaitable[T]]
Fences = Callable[[], list[Condition]]
"""Returns the condition of a held lock, if there is one. Raises an error if the lock is known to be lost."""

FIRST_BACKOFF_SECONDS = 0.01
MAX_BACKOFF_SECONDS = 0.5
MIN_REQUEST_SECONDS = 3.0
"""A commit that the deadline cut off would turn a plain conflict into an unknown outcome."""


async def transact(data: Transactions, function: Function[T], timeout: Duration | None, fences: Fences = list) -> T:
    connection = data._connection
    seconds = connection.timeout if timeout is None else _checks.seconds(timeout, "timeout")
    deadline, backoff, conflicts = clock() + seconds, FIRST_BACKOFF_SECONDS, 0
    late = Unavailable(f"the transaction was not applied, because it has taken more than {seconds:g} s")

    async def send(items: Sequence[Condition | Operation]) -> list[Members]:
        if (left := deadline - clock()) <= 0:
            raise late
        return await data._txn(items, None, max(left, MIN_REQUEST_SECONDS))

    while True:
        reads = Reads(send, len(fences()))
        try:
            return await _run(function, reads, send, fences, connection.runtime)
        except (Outdated, Unavailable) as error:
            if error is late and conflicts:
                break
            # The error may also be that of an enclosing function's transaction.
            if error is not reads.failure or not isinstance(error, Outdated):
                raise
            conflicts, last = conflicts + 1, error
        pause, backoff = random.uniform(0, backoff), min(2 * backoff, MAX_BACKOFF_SECONDS)
        if clock() + pause >= deadline:
            break
        await connection.runtime.sleep(pause)
    conflict = Conflict(f"the transaction has met a conflict in {conflicts} runs within {seconds:g} s; at last, {last}")
    conflict.failed = last.failed
    raise conflict


async def _run(function: Function[T], reads: Reads, send: Send, fences: Fences, runtime: Runtime) -> T:
    """Runs a function once, and commits. Raises `Outdated` if it must run again."""
    writes = Writes()

    async def commit(operations: list[Operation]) -> None:
        # One request reads at one instant.
        if not (fence := fences()) and not operations and reads.answers < 2:
            return
        try:
            await send([*fence, *reads.conditions, *operations])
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
