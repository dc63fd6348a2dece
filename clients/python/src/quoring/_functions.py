"""Runs a function as a transaction, again and again until what it has read still holds at its commit.

The reads of one run are no snapshot. For example, a function reads one account before a transfer and the other one
after it, and raises an error about the sum. So whatever ends a run counts only if all its reads hold at one instant.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import TypeVar

from . import _checks
from ._connection import is_passing
from ._reads import Outdated, Reads
from ._rivalry import Rivalry
from ._runtime import Runtime, clock
from ._source import Send, Source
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

MIN_REQUEST_SECONDS = 3.0
"""A commit that the deadline cut off would turn a plain conflict into an unknown outcome."""


async def transact(data: Transactions, function: Function[T], timeout: Duration | None, fences: Fences = list) -> T:
    connection = data._connection
    seconds = connection.timeout if timeout is None else _checks.seconds(timeout, "timeout")
    connection.settle()
    rivalry, is_served = Rivalry(connection.lines, seconds, is_patient=timeout is None), False
    late = Unavailable(f"the transaction was not applied, because it has taken more than {seconds:g} s")

    async def send(items: Sequence[Condition | Operation]) -> list[Members]:
        if (left := rivalry.deadline - clock()) <= 0:
            raise late
        return await data._txn(items, None, max(left, MIN_REQUEST_SECONDS))

    # Another view may have a session, which has to see its own answers.
    async def read(named: dict[Hashable, Operation]) -> list[Members]:
        return await rivalry.read((id(data), *named), lambda: send([*named.values()]))

    source = Source(read)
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
            if not await rivalry.after_conflict(last.condition, reads, writes):
                break
    finally:
        rivalry.turn.end(is_served)
    runs = rivalry.conflicts
    conflict = Conflict(f"the transaction has met a conflict in {runs} runs within {seconds:g} s; at last, {last}")
    conflict.failed = last.failed
    raise conflict


async def _run(
    function: Function[T], run: tuple[Reads, Writes], send: Send, fences: Fences, rivalry: Rivalry, runtime: Runtime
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
            with rivalry.turn.running():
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
    await rivalry.before_commit(reads, writes)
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
