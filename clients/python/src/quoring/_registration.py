"""A cell that exists for as long as its process does."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable
from typing import Self

from ._blocks import Shared
from ._cells import Cells
from ._connection import Connection, log
from ._failures import MAX_PAUSE_SECONDS
from ._lease import Keeper
from ._values import Key
from .errors import Conflict, Forbidden, LeaseLost, QuoringError, Unauthorized

OBSERVE_SECONDS = 20.0


class AsyncRegistration(Shared):
    """A cell under a lease of its own. It is written again if the lease ends or the cell is deleted.

    A value that another client writes there stays until it is gone. Leaving the `with` block removes the cell.
    """

    def __init__(
        self, connection: Connection, cells: Cells, key: Key, value: bytes, content_type: str | None, keeper: Keeper
    ) -> None:
        self._connection = connection
        self._cells = cells
        self._key = key
        self._value = value
        self._content_type = content_type
        self._keeper = keeper
        self._written_by: Keeper | None = None
        self._version = 0
        """The version of the cell that was seen last."""
        self._is_own = False
        self._is_closed = False
        self._cancel: Callable[[], object] = lambda: None

    @property
    def registered(self) -> bool:
        """Whether the cell is known to be there, with this value."""
        return self._is_own and not self._keeper.has_ended and self._keeper.time_left() > 0

    async def begin(self) -> Self:
        try:
            await self._put(None)
        except BaseException:
            await self._keeper.close()
            raise
        self.resume()
        self._connection.resources[id(self)] = self
        return self

    async def _put(self, version: int | None) -> None:
        keeper = self._keeper
        self._version = await self._cells.put(
            self._key, self._value, version=version, lease=keeper.id, content_type=self._content_type
        )
        self._written_by, self._is_own = keeper, True

    async def _run(self) -> None:
        has_warned = False
        while not self._is_closed and not self._connection.is_closing:
            try:
                await self._keep()
                has_warned = False
            except LeaseLost:
                self._keeper.end()
            except QuoringError as error:
                if isinstance(error, Unauthorized):
                    # The leases of a token end with its revocation, so the cell must be written again.
                    self._is_own, self._written_by = False, None
                if not has_warned and not self._is_closed:
                    log.warning("the registration of %r has failed, and goes on: %s", self._key, error)
                has_warned = True
                await self._connection.runtime.sleep(MAX_PAUSE_SECONDS)

    async def _keep(self) -> None:
        """Takes the next step that keeps the cell in place."""
        if self._keeper.has_ended:
            if self._is_closed:
                return
            self._is_own = False
            self._keeper.forget()
            self._keeper = await Keeper.create(self._connection, self._keeper.ttl)
            # `close` may have come meanwhile, and has then revoked only the lease before.
            if self._is_closed:
                await self._keeper.close()
        elif self._written_by is not self._keeper:
            await self._take_back()
        else:
            await self._observe()

    async def _take_back(self) -> None:
        """Gives the cell to a new lease. The cell may still belong to the one that has ended, and would go with it."""
        try:
            found = await self._cells.get(self._key)
        except Forbidden:
            return await self._put(None)
        if found and found.value != self._value:
            self._written_by, self._version = self._keeper, found.version
            return
        with contextlib.suppress(Conflict):
            await self._put(found.version if found else 0)

    async def _observe(self) -> None:
        keeper = self._keeper
        try:
            found = await self._cells.wait_for(self._key, self._version, timeout=min(OBSERVE_SECONDS, keeper.ttl))
        except TimeoutError:
            return
        except Forbidden:
            # A token may write the cell and not read it. The lease alone keeps the cell then.
            await keeper.signal.until(lambda: keeper.has_ended, math.inf)
            return
        self._is_own = found is not None and found.value == self._value
        if found:
            self._version = found.version
        elif not self._is_closed:
            # After a conflict, the next wait returns the other client's value.
            with contextlib.suppress(Conflict):
                await self._put(0)

    def move(self, is_forked: bool) -> None:
        self._is_closed |= is_forked
        self._cancel = lambda: None

    def resume(self) -> None:
        if not self._is_closed:
            self._cancel = self._connection.runtime.spawn("registration", self._run)

    async def close(self) -> None:
        """Removes the cell. If the cluster cannot be reached, the cell goes after its TTL."""
        self._connection.settle()
        self._is_closed = True
        self._connection.resources.pop(id(self), None)
        self._cancel()
        await self._keeper.close()

    async def _begin_block(self) -> None:
        self._connection.settle()
        if self._is_closed:
            raise QuoringError("the registration is closed, or belongs to the parent process; make a new one")

    async def _end(self) -> None:
        await self.close()
