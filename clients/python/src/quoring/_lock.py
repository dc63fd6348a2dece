"""A lock with a lease of its own, and the campaign for it."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Self, TypeVar

from . import _checks, ops
from ._connection import Connection, Request, is_passing, log, parse
from ._failures import FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS
from ._lease import Keeper
from ._runtime import Interrupted, clock
from ._transactions import Transactions
from ._values import Duration, Result
from ._waiting import until_changed
from .errors import Conflict, Gone, Locked, LockLost, QuoringError, Refused, Unauthorized
from .ops import Condition, Operation

T = TypeVar("T")

MAX_LOCK_TEXT_BYTES = 4096
OBSERVE_SECONDS = 20.0
REFUSED_PAUSE_SECONDS = 2.0


def lock_path(name: str) -> str:
    return f"/locks/{_checks.tail(_checks.name(name, 'the name of a lock'))}"


class AsyncLock:
    """A lock that is held. Leaving its `with` block releases it, and raises `LockLost` if it was lost before.

    A holder can lose the lock without knowing, for example while it is paused. Write by `txn`, and give other systems
    the `token`.
    """

    def __init__(self, connection: Connection, data: Transactions, name: str, token: int, keeper: Keeper) -> None:
        self.name = name
        self.token = token
        """The fencing token, which is greater than that of every earlier holder."""
        self.lease = keeper.id
        """The id of the lock's lease, which may own cells as well."""
        self._connection = connection
        self._data = data
        self._keeper = keeper
        self._is_released = False
        self._cancel = connection.runtime.spawn("lock", self._observe)

    @property
    def lost(self) -> bool:
        """Whether the lock is not held any more, or might not be. A loss is final."""
        return self._keeper.is_lost()

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost, or the time is over. Returns `lost`."""
        return await self._keeper.until_lost(_checks.patience(timeout, "timeout"))

    def _loss(self) -> LockLost:
        return LockLost(f"the lock {self.name!r} with the token {self.token} is not held any more")

    async def txn(self, *items: Condition | Operation, idempotency_key: str | None = None) -> list[Result | None]:
        """Works as the client's `txn`, but applies nothing and raises `LockLost` unless the lock is still held."""
        # A repeat must reach the cluster, which alone knows the answer to the first call.
        if self.lost and idempotency_key is None:
            raise self._loss()
        fence = ops.if_lock(self.name, self.lease, self.token)
        try:
            return await self._data.txn(*items, fence, idempotency_key=idempotency_key)
        except Conflict as error:
            if error.failed is not fence:
                raise
        self._keeper.end()
        raise self._loss()

    async def _until_deposed(self) -> None:
        """Waits for a loss that is no release."""
        await self.wait_lost()
        if self._is_released:
            await self._keeper.signal.until(lambda: False, math.inf)

    async def _observe(self) -> None:
        """Notices if another client breaks the lock."""
        has_warned = False
        while not self.lost:
            try:
                await until_changed(self._connection, lock_path(self.name), self.token, OBSERVE_SECONDS)
                return self._keeper.end()
            except TimeoutError:
                pass
            except Unauthorized:
                # The locks of a token end with its revocation.
                return self._keeper.end()
            except QuoringError as error:
                if not has_warned and not self.lost:
                    log.warning("cannot see whether the lock %r is taken away: %s", self.name, error)
                has_warned = True
                await self.wait_lost(REFUSED_PAUSE_SECONDS)

    async def release(self) -> None:
        """Releases the lock. If the cluster cannot be reached, the lock is free after its TTL."""
        self._is_released, self._keeper.is_in_use = True, False
        self._cancel()
        await self._keeper.close()

    async def __aenter__(self) -> Self:
        self._keeper.is_in_use = not self._is_released
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *error: object) -> None:
        was_lost = self.lost and not self._is_released
        await self.release()
        if was_lost and kind is None:
            raise self._loss()


async def acquire(
    connection: Connection, data: Transactions, name: str, value: str, ttl: float, wait: float
) -> AsyncLock:
    """Waits for a lock in the order of arrival. A lease that ends in the queue is replaced."""
    until, keeper = clock() + wait, None
    try:
        while True:
            began = clock()
            try:
                if keeper is None or keeper.has_ended:
                    if keeper:
                        keeper.forget()
                    keeper = await Keeper.create(connection, ttl)
                # A repeat with the same lease changes nothing, so the request needs no key.
                request = Request("PUT", lock_path(name), {"lease": keeper.id}, value.encode())
                request.waits_until = until if wait else None
                answer = parse(await (connection.endure(request) if wait else connection.call(request)))
                if "token" in answer and keeper.rely():
                    keeper.gives_up = True
                    return AsyncLock(connection, data, name, answer["token"], keeper)
            except Gone:
                assert keeper is not None
                keeper.end()
            except QuoringError as error:
                # A 409 says that somebody has removed the lease from the queue.
                goes_on = is_passing(error) or (keeper is not None and isinstance(error, Refused))
                if not goes_on or not connection.has_answered or clock() >= until:
                    raise
                await connection.runtime.sleep(began + MAX_PAUSE_SECONDS - clock())
            if clock() >= until:
                raise Locked(f"the lock {name!r} was not granted within {wait:g} s")
            await connection.runtime.sleep(began + FIRST_PAUSE_SECONDS - clock())
    except BaseException:
        if keeper:
            await keeper.close()
        raise


async def campaign(
    connection: Connection,
    data: Transactions,
    name: str,
    value: str,
    ttl: float,
    lead: Callable[[AsyncLock], Awaitable[T]],
) -> T:
    while True:
        held = await (await acquire(connection, data, name, value, ttl, math.inf)).__aenter__()
        began = clock()
        try:
            result = await connection.runtime.unless(lead(held), held._until_deposed)
            if not held.lost or held._is_released:
                return result
        except Interrupted:
            pass
        except QuoringError as error:
            if (not held.lost or held._is_released) and not is_passing(error):
                raise
        finally:
            await held.release()
        if connection.is_closing:
            raise QuoringError("the client is closed")
        log.warning("the lead of %r is over, and the client campaigns again", name)
        await connection.runtime.sleep(began + MAX_PAUSE_SECONDS - clock())
