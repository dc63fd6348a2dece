"""Runs a function whenever its client holds a lock."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeVar

from ._connection import is_passing, log
from ._failures import MAX_PAUSE_SECONDS
from ._lock import AsyncLock, Contender
from ._runtime import Interrupted, clock, not_begun
from .errors import BatchFailed, LeaseLost, QuoringError

T = TypeVar("T")

STOP_POLL_SECONDS = 0.1


class Stop(Protocol):
    """An `Event` of `threading`, `asyncio` or `multiprocessing`."""

    def is_set(self) -> bool: ...


def _leaves(error: Exception) -> list[Exception]:
    if isinstance(error, ExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
    if isinstance(error, BatchFailed):
        return [result for result in error.results if isinstance(result, QuoringError) and result.status != 424]
    return [error]


async def _is_end_of_term(error: Exception, held: AsyncLock) -> bool:
    """Returns whether a loss or an outage explains all of an error. Any other part must reach the application."""
    rest = [leaf for leaf in _leaves(error) if not (isinstance(leaf, QuoringError) and is_passing(leaf))]
    if held._is_released or not all(isinstance(leaf, QuoringError) for leaf in rest):
        return not rest
    # A write may learn of the loss before the lock does. But it may also speak of another lease.
    if not held.lost and any(isinstance(leaf, LeaseLost) for leaf in rest):
        await held._keeper.verify()
    return held.lost or not rest


async def campaign(contender: Contender, lead: Callable[[AsyncLock], Awaitable[T]], stop: Stop | None) -> T | None:
    connection, runtime, is_over = contender.connection, contender.connection.runtime, False

    async def withdraw_at_stop() -> None:
        while not is_over:
            if contender.is_withdrawn() and contender.keeper:
                # This ends a wait in the queue. A lock in use counts as lost, and stays until `lead` has ended.
                await contender.keeper.close()
            await runtime.sleep(STOP_POLL_SECONDS)

    cancel: Callable[[], object] = not_begun
    if stop is not None:
        contender.is_withdrawn = stop.is_set
        cancel = runtime.spawn("campaign", withdraw_at_stop)
    try:
        while not contender.is_withdrawn():
            try:
                held = await contender.lock()
            except QuoringError:
                if contender.is_withdrawn():
                    break
                raise
            try:
                began, held._keeper.is_in_use = clock(), True
                if contender.is_withdrawn():
                    break
                result = await runtime.unless(lead(held), held._until_deposed)
                if not held.lost or held._is_released:
                    return result
            except Interrupted:
                pass
            except (QuoringError, ExceptionGroup) as error:
                if not await _is_end_of_term(error, held):
                    raise
            finally:
                await held.release()
            if contender.is_withdrawn():
                break
            if connection.is_closing:
                raise QuoringError("the client is closed")
            log.warning("the lead of %r is over, and the client campaigns again", contender.name)
            await runtime.sleep(began + MAX_PAUSE_SECONDS - clock())
        return None
    finally:
        is_over = True
        cancel()
