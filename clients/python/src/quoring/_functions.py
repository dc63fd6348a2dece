"""Runs a function as a transaction, again and again until what it has read still holds at its commit.

The reads of one run are no snapshot. For example, a function reads one account before a transfer and the other one
after it, and raises an error about the sum. So whatever ends a run counts only if all its reads hold at one instant.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import TypeVar

from . import _checks
from ._calls import Call, Scope, current_scope
from ._connection import is_passing
from ._outside import MAX_SPOILED_RUNS, OutsideWrites
from ._reads import Outdated, Reads
from ._rivalry import Rivalry
from ._runtime import Runtime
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
    call, around = Call(seconds, is_patient=timeout is None), current_scope()
    own = Scope(call, tuple(run for run in around.runs if run.reads) if around else (), is_transaction=True)
    rivalry, is_served, spoiled_runs = Rivalry(connection.lines, call), False, 0
    late = Unavailable(f"the transaction was not applied, because it has taken more than {seconds:g} s")

    async def send(items: Sequence[Condition | Operation]) -> list[Members]:
        if (left := call.left()) <= 0:
            raise late
        sent, has_met_outage = call.begin_request(), False
        try:
            return await own.around(data._txn, items, None, max(left, MIN_REQUEST_SECONDS))
        except QuoringError as error:
            has_met_outage = is_passing(error)
            raise
        finally:
            call.end_request(sent, has_met_outage)

    # Another view may have a session, which has to see its own answers.
    async def read(named: dict[Hashable, Operation]) -> list[Members]:
        return await rivalry.read((id(data), *named), lambda: send([*named.values()]))

    def run(tx: AsyncTransaction) -> Awaitable[T]:
        return Scope(call, (*own.runs, outside), is_transaction=False).around(function, tx)

    source = Source(read)
    keys: set[str] = set()
    try:
        while True:
            reads, writes = Reads(source, len(fences())), Writes()
            outside = OutsideWrites(reads, connection.seeds, keys, is_forbidden=spoiled_runs == MAX_SPOILED_RUNS)
            rivalry.begin_run()
            try:
                await source.begin_run()
                result = await _run(run, (reads, writes), send, fences, rivalry, connection.runtime)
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
            finally:
                outside.reads = None
            if spoilers := [*outside.spoilers.values()]:
                spoiled_runs += 1
                # A function may run further functions, so it gets a last run, in which such a commit is refused.
                if spoiled_runs >= MAX_SPOILED_RUNS + all(spoiler.is_transaction for spoiler in spoilers):
                    is_served = True
                    raise _conflict(spoilers[0].explain(), spoilers[0].failed)
            source.end_run(bool(writes.by_cell), outside.has_any)
            if not await rivalry.after_conflict(reads, writes):
                break
        if rivalry.has_met_outage():
            raise Unavailable(f"{late}: the cluster was late in answering it, or the functions that it has waited for")
    finally:
        call.has_ended, call.outer = True, None
        rivalry.turn.end(is_served)
    text = f"the transaction has met a conflict in {rivalry.conflicts} runs within {seconds:g} s; at last, {last}"
    raise _conflict(text, last.condition)


def _conflict(text: str, failed: Condition) -> Conflict:
    conflict = Conflict(text)
    conflict.failed = failed
    return conflict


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
