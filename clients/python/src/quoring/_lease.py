"""A lease that renews itself, and tells when it is lost.

The cluster counts a TTL from the arrival of a renewal. The client counts it from the sending, less a margin for the
cluster's clocks, so it gives the lease up first. For example, a renewal of 10 s is sent at 0 s and arrives at 3 s. If
no other one succeeds, the client reports the loss at 9.8 s, and the cluster ends the lease at 13 s.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Coroutine
from typing import Any

from . import _checks
from ._blocks import Shared
from ._connection import Connection, Request, log, parse
from ._failures import MAX_PAUSE_SECONDS
from ._runtime import clock, not_begun
from ._values import Duration
from .errors import LeaseLost, QuoringError, Unauthorized

RENEWALS_PER_TTL = 3
MAX_RENEWAL_SECONDS = 5.0
"""After an outage, a lease has 15 s at most, so no attempt at a renewal, and no pause, may be longer than this."""
MIN_REVOCATION_SECONDS = 3.0
RELEASE_SECONDS = 1.0
"""The time for releasing a lock ahead of its lease. The revocation frees the lock in any case."""
CLOCK_MARGIN_SECONDS = 0.2
"""The most by which a node's wrong clock shortens a lease."""


def check_ttl(ttl: Duration) -> float:
    return _checks.seconds(ttl, "ttl", 1, 24 * 3600)


def lease_path(lease: str) -> str:
    return f"/leases/{_checks.segment(_checks.name(lease, 'the id of a lease'))}"


async def grant(connection: Connection, ttl: float) -> tuple[str, float]:
    """Returns the id of a new lease, and when it was asked for."""
    # Without an idempotency key, any shard that is up can take the lease. An unused lease expires.
    response = await connection.call(Request("POST", "/leases", {"ttl": _checks.duration_text(ttl)}, b""))
    return parse(response)["id"], response.sent


def renewal(lease: str, ttl: float) -> Request:
    # A repeat does no harm, and a key would leave a record in the shard for each renewal.
    return Request("PATCH", lease_path(lease), {"ttl": _checks.duration_text(ttl)}, b"", lane="renewal")


class Keeper:
    """Renews a lease in the background."""

    def __init__(self, connection: Connection, lease: str, ttl: float, sent: float) -> None:
        self.id = lease
        self.ttl = ttl
        self.signal = connection.runtime.signal()
        self.holder: object = None
        """The thread or task that has the lease's lock."""
        self.gives_up = False
        """Whether renewals end at a loss. Others wait for a lock, so a holder that has lost it must not keep it."""
        self.is_in_use = False
        """Whether a block of the application runs under the lease's lock. Closing the client must not free it."""
        self.sole_lock: str | None = None
        """The path of the lease's lock, until the application learns the id and so can attach cells."""
        self._connection = connection
        self._renewed_at = sent
        self._has_lapsed = False
        self._is_owned = True
        self._has_ended = False
        self._works: list[Callable[[], Coroutine[Any, Any, None]]] = []
        self._cancels: list[Callable[[], object]] = []
        connection.resources[id(self)] = self
        self.run_beside(self._run)
        if not_begun in self._cancels:
            log.warning("no thread can renew the lease %s, so it lasts only %g s", lease, ttl)

    def run_beside(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs work in the background until the lease is revoked, also in the client's next event loop."""
        self._works.append(work)
        self._cancels.append(self._connection.runtime.spawn("lease", work))

    @property
    def has_ended(self) -> bool:
        """Whether the lease is of no further use: it is over, is being revoked, or belongs to the parent process."""
        self._connection.settle(is_call=False)
        return self._has_ended

    @classmethod
    async def create(cls, connection: Connection, ttl: float) -> Keeper:
        if not connection.is_closing:
            lease, sent = await grant(connection, ttl)
            keeper = cls(connection, lease, ttl, sent)
            if not connection.is_closing:
                return keeper
            await keeper.close()
        raise QuoringError("the client is closed")

    def time_left(self) -> float:
        return self._renewed_at + self.ttl - CLOCK_MARGIN_SECONDS - clock()

    def is_lost(self) -> bool:
        self._has_lapsed |= self.time_left() <= 0
        return self.has_ended or self._has_lapsed

    def rely(self) -> bool:
        """Forgets an earlier lapse, and returns whether the lease is safe now. A lease never comes back to life."""
        self._has_lapsed = False
        return not self.is_lost()

    def end(self) -> None:
        if not self.has_ended:
            self._has_ended = True
            self.signal.notify()

    async def until_lost(self, timeout: float) -> bool:
        self._connection.settle()
        until = clock() + timeout
        while not self.is_lost() and clock() < until:
            # The timers of a suspended machine stand still, so no wait is long.
            await self.signal.until(self.is_lost, min(self.time_left(), until - clock(), MAX_PAUSE_SECONDS))
        return self.is_lost()

    async def _run(self) -> None:
        interval, has_warned = self.ttl / RENEWALS_PER_TTL, False
        due = self._renewed_at + interval
        while not self.has_ended and not (self.gives_up and self.is_lost()):
            if clock() < due:
                await self.signal.until(lambda: self.has_ended, min(due - clock(), MAX_PAUSE_SECONDS))
                continue
            patience = min(interval, self._connection.timeout / 2, MAX_RENEWAL_SECONDS)
            try:
                response = await self._connection.call(renewal(self.id, self.ttl), 3 * patience, patience)
            except QuoringError as error:
                if error.kind == "not-found" or self._connection.is_closed:
                    return self.end()
                if isinstance(error, Unauthorized):
                    # The leases of a token end with its revocation.
                    self._has_lapsed = True
                    self.signal.notify()
                if not has_warned:
                    log.warning("the lease %s was not renewed, and the client keeps trying: %s", self.id, error)
                due, has_warned = clock() + min(interval / 4, MAX_PAUSE_SECONDS), True
            else:
                # A loss must be noted before the renewal hides it.
                self.is_lost()
                self._renewed_at, due, has_warned = response.sent, response.sent + interval, False

    async def verify(self) -> None:
        """Ends the lease unless the cluster confirms it now."""
        try:
            await self._connection.call(renewal(self.id, self.ttl), min(self._connection.timeout, self.ttl))
        except QuoringError:
            self.end()

    async def revoke(self, since: float = math.inf) -> None:
        """Revokes the lease. The time for that counts from `since`, if that is past."""
        self._connection.settle()
        lock = None if self.is_lost() else self.sole_lock
        self.end()
        if self._is_owned:
            for cancel in self._cancels:
                cancel()
            # The next holder need not wait for the revocation, unless cells must vanish with the lock.
            if lock and not self._connection.is_closing:
                since, request = min(since, clock()), Request("DELETE", lock, {"lease": self.id}, lane="revocation")
                with contextlib.suppress(QuoringError):
                    await self._connection.call(request, min(RELEASE_SECONDS, self._connection.timeout / 2))
            # The lease ends by itself after its TTL, so a longer attempt would gain nothing.
            timeout = min(self._connection.timeout, max(self.ttl, MIN_REVOCATION_SECONDS)) - max(clock() - since, 0)
            try:
                if timeout > 0:
                    await self._connection.call(Request("DELETE", lease_path(self.id), lane="revocation"), timeout)
            except QuoringError as error:
                if error.kind != "not-found":
                    raise
        self.forget()

    def forget(self) -> None:
        self._is_owned = False
        self._connection.resources.pop(id(self), None)

    async def close(self) -> None:
        """Revokes the lease if the cluster can be reached. Otherwise the lease expires."""
        self._connection.settle()
        if self.is_in_use:
            return self.end()
        try:
            await self._revoke_or_forget()
        except GeneratorExit:
            raise
        except BaseException:
            # The caller is cancelled, and others may be waiting for the lease's lock.
            self._connection.runtime.spawn("revocation", self._revoke_or_forget)
            raise

    async def _revoke_or_forget(self) -> None:
        with contextlib.suppress(QuoringError):
            await self.revoke(math.inf if self._connection.is_closed else self._connection.closing_since)
        self.forget()

    def move(self, is_forked: bool) -> None:
        self.signal, self._cancels = self._connection.runtime.signal(), []
        if is_forked:
            # The lease is the parent's, so the child neither relies on it nor revokes it.
            self._has_ended = True
            self.forget()

    def resume(self) -> None:
        if not self._has_ended:
            self._cancels = [self._connection.runtime.spawn("lease", work) for work in self._works]


class AsyncLease(Shared):
    """A lease that is renewed in the background, also through an outage. Leaving its `with` block revokes it."""

    def __init__(self, keeper: Keeper) -> None:
        self._keeper = keeper

    @property
    def id(self) -> str:
        """What the argument `lease` of a write takes."""
        return self._keeper.id

    @property
    def lost(self) -> bool:
        """Whether the lease has ended, or has ever been without a renewal for so long that it might have."""
        return self._keeper.is_lost()

    async def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lease is lost, or the time is over. Returns `lost`."""
        return await self._keeper.until_lost(_checks.patience(timeout, "timeout"))

    async def revoke(self) -> None:
        """Ends the lease, which removes its cells. It is no error if the lease has ended before."""
        await self._keeper.revoke()

    async def _begin_block(self) -> None:
        if self._keeper.has_ended:
            raise LeaseLost(f"the lease {self.id} has ended, or belongs to the parent process; make a new one")

    async def _end(self) -> None:
        await self._keeper.close()
