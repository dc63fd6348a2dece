"""A lock with a lease of its own."""

from __future__ import annotations

import functools
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Self, TypeVar

from . import _checks, ops
from ._connection import Connection, Request, is_passing, log, parse
from ._failures import FIRST_PAUSE_SECONDS, MAX_PAUSE_SECONDS
from ._functions import transact
from ._gate import Gate, Ticket
from ._lease import Keeper
from ._runtime import clock
from ._transactions import Transactions
from ._tx import AsyncTransaction
from ._values import Duration, Results
from ._waiting import until_changed
from .errors import Conflict, Gone, Locked, LockLost, QuoringError, Refused, Unauthorized
from .ops import Condition, Operation

T = TypeVar("T")

MAX_LOCK_TEXT_BYTES = 4096
OBSERVE_SECONDS = 20.0
REFUSED_PAUSE_SECONDS = 2.0
POLL_SECONDS_PER_PLACE = 0.1
"""A contender far back in the queue polls rarely, because each poll is a write that delays the handovers."""
HANDOVER_SECONDS = 2.0
"""The time for another thread or task to enter or release a lock that a caller has got, and now asks for again."""


def lock_path(name: str) -> str:
    return f"/locks/{_checks.tail(_checks.name(name, 'the name of a lock'))}"


class AsyncLock:
    """A lock that is held. Leaving its `with` block releases it, and raises `LockLost` if it was lost before.

    A holder can lose the lock without knowing, for example while it is paused. Write by `txn` or `transact`, and give
    other systems the `token`.

    Each later `with` waits for the lock again, and gets a new `token`. Threads or tasks that share it take turns.
    """

    def __init__(self, contender: Contender, token: int, keeper: Keeper) -> None:
        self.name = contender.name
        self._contender = contender
        self._connection = contender.connection
        self._block: tuple[Gate, Ticket, object] | None = None
        """The turn of the `with` block that runs, and its thread or task."""
        self._first_token = token
        self._has_shown_lease = False
        self._hold(token, keeper)

    def _hold(self, token: int, keeper: Keeper) -> None:
        self.token = token
        """The fencing token, which is greater than that of every earlier holder."""
        self.lease = keeper.id
        """The id of the lock's lease, which may own cells as well."""
        keeper.sole_lock = None if self._has_shown_lease else lock_path(self.name)
        self._keeper = keeper
        self._is_released = False
        keeper.run_beside(functools.partial(self._observe, token, keeper))

    # A type checker would otherwise accept any attribute.
    if not TYPE_CHECKING:

        def __getattribute__(self, name: str) -> object:
            # A program that has seen the lease's id may attach cells, which must vanish with the lock.
            if name in ("lease", "__dict__", "__getstate__") and (keeper := getattr(self, "_keeper", None)):
                self._has_shown_lease = True
                keeper.sole_lock = None
            return super().__getattribute__(name)

    @property
    def lost(self) -> bool:
        """Whether the lock is not held any more, or might not be. A loss is final."""
        return self._keeper.is_lost()

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lock is lost, or the time is over. Returns `lost`."""
        return await self._keeper.until_lost(_checks.patience(timeout, "timeout"))

    def _loss(self) -> LockLost:
        return LockLost(f"the lock {self.name!r} with the token {self.token} is not held any more")

    async def txn(self, *items: Condition | Operation, idempotency_key: str | None = None) -> Results:
        """Works as the client's `txn`, but applies nothing and raises `LockLost` unless the lock is still held."""
        # A repeat must reach the cluster, which alone knows the answer to the first call.
        if self.lost and idempotency_key is None:
            raise self._loss()
        keeper, fence = self._keeper, ops.if_lock(self.name, self._keeper.id, self.token)
        call = self._contender.data.txn(*items, fence, idempotency_key=idempotency_key)
        return await self._fenced(call, keeper, fence)

    async def transact(
        self, function: Callable[[AsyncTransaction], Awaitable[T]], *, timeout: Duration | None = None
    ) -> T:
        """Works as the client's `transact`, but applies nothing and raises `LockLost` unless the lock is still held."""
        keeper, fence = self._keeper, ops.if_lock(self.name, self._keeper.id, self.token)

        def fences() -> list[Condition]:
            if keeper.is_lost():
                raise self._loss()
            return [fence]

        return await self._fenced(transact(self._contender.data, function, timeout, fences), keeper, fence)

    async def _fenced(self, call: Awaitable[T], keeper: Keeper, fence: Condition) -> T:
        try:
            return await call
        except Conflict as error:
            if error.failed is not fence:
                raise
        keeper.end()
        raise self._loss()

    async def _until_deposed(self) -> None:
        """Waits for a loss that is no release."""
        await self.wait_lost()
        if self._is_released:
            await self._keeper.signal.until(lambda: False, math.inf)

    async def _observe(self, token: int, keeper: Keeper) -> None:
        """Notices if another client breaks the lock."""
        has_warned = False
        while not keeper.is_lost():
            try:
                await until_changed(self._connection, lock_path(self.name), token, OBSERVE_SECONDS)
                return keeper.end()
            except TimeoutError:
                pass
            except Unauthorized:
                # The locks of a token end with its revocation.
                return keeper.end()
            except QuoringError as error:
                if not has_warned and not keeper.is_lost():
                    log.warning("cannot see whether the lock %r is taken away: %s", self.name, error)
                has_warned = True
                await keeper.until_lost(REFUSED_PAUSE_SECONDS)

    async def release(self) -> None:
        """Releases the lock. If the cluster cannot be reached, the lock is free after its TTL."""
        keeper, caller = self._keeper, self._connection.runtime.caller()
        # For example, a `finally` after one thread's block would free the lock under the next thread's block.
        if self.token != self._first_token and not self._is_released and keeper.holder is not caller:
            raise RuntimeError(f"the lock {self.name!r} belongs to the `with` block of another thread or task")
        await self._release()

    async def _release(self) -> None:
        keeper = self._keeper
        self._is_released, keeper.is_in_use = True, False
        await keeper.close()

    async def __aenter__(self) -> Self:
        # The cluster alone would not keep blocks apart. If one lost the lock, the next would replace the token, and the
        # first one's `txn` would pass the fence.
        contender, caller = self._contender, self._connection.runtime.caller()
        turn, ticket = self._connection.turn_of(self), Ticket(clock())
        if (block := self._block) and block[0] is turn and block[2] is caller:
            raise contender.deadlock()
        try:
            if not await turn.enter(ticket, contender.wait):
                raise contender.refusal()
            if self._is_released:
                self._hold(*await contender.acquire(ticket.since))
            elif self.lost:
                await self._release()
                raise self._loss()
            self._keeper.is_in_use, self._keeper.holder, self._block = True, caller, (turn, ticket, caller)
        except BaseException:
            turn.leave(ticket)
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *error: object) -> None:
        block, self._block = self._block, None
        try:
            was_lost = self.lost and not self._is_released
            await self._release()
            if was_lost and kind is None:
                raise self._loss()
        finally:
            if block:
                self._connection.turn_of(self).leave(block[1])


@dataclass
class Contender:
    """The terms on which a caller asks for a lock."""

    connection: Connection
    data: Transactions
    name: str
    value: str
    ttl: float
    wait: float
    keeper: Keeper | None = None
    """The lease that has last joined the queue."""
    is_withdrawn: Callable[[], bool] = lambda: False

    def refusal(self) -> Locked:
        return Locked(f"the lock {self.name!r} was not granted within {self.wait:g} s")

    def deadlock(self) -> RuntimeError:
        return RuntimeError(f"this thread or task already holds the lock {self.name!r}, and would wait for itself")

    async def lock(self) -> AsyncLock:
        return AsyncLock(self, *await self.acquire(clock()))

    async def _refuse_deadlock(self) -> None:
        own: Keeper | None = self.connection.locks.get(self.name)
        caller, until = self.connection.runtime.caller(), clock() + HANDOVER_SECONDS
        while own and own.holder is caller and not own.is_lost():
            if own.is_in_use or clock() > until:
                raise self.deadlock()
            await own.until_lost(FIRST_PAUSE_SECONDS)

    async def acquire(self, since: float) -> tuple[int, Keeper]:
        """Waits in the order of arrival, and returns the token. A lease that ends in the queue is replaced."""
        connection, name, wait = self.connection, self.name, self.wait
        until, keeper, ahead = since + wait, None, 0
        if math.isinf(wait):
            await self._refuse_deadlock()
        try:
            while True:
                began = clock()
                try:
                    if keeper is None or keeper.has_ended:
                        if keeper:
                            keeper.forget()
                        self.keeper = keeper = await Keeper.create(connection, self.ttl)
                    # A repeat with the same lease changes nothing, so the request needs no key.
                    request = Request("PUT", lock_path(name), {"lease": keeper.id}, self.value.encode())
                    request.waits_until = until if wait else None
                    request.waits_since, request.is_withdrawn = since, self.is_withdrawn
                    request.poll_seconds = ahead * POLL_SECONDS_PER_PLACE
                    answer = parse(await (connection.endure(request) if wait else connection.call(request)))
                    if "token" in answer and keeper.rely():
                        keeper.gives_up, keeper.holder = True, connection.runtime.caller()
                        connection.locks[name] = keeper
                        return answer["token"], keeper
                    ahead = answer.get("ahead", 0)
                except Gone:
                    assert keeper is not None
                    keeper.end()
                except QuoringError as error:
                    # A 409 says that somebody has removed the lease from the queue.
                    goes_on = is_passing(error) or (keeper is not None and isinstance(error, Refused))
                    if not goes_on or not connection.has_answered or clock() >= until:
                        raise
                    await connection.runtime.sleep(began + MAX_PAUSE_SECONDS - clock())
                if clock() >= until or self.is_withdrawn():
                    raise self.refusal()
                await connection.runtime.sleep(began + FIRST_PAUSE_SECONDS - clock())
        except BaseException:
            if keeper:
                await keeper.close()
            raise
