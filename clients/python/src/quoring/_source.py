"""Where a function's runs get their reads. A further run first fetches what the last one has read, in one request.

That request reads at one instant, so a function that only reads the same again needs no check, however busy its keys
are. What a run does not ask for becomes no condition of its commit.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence

from ._connection import is_passing
from ._transactions import MAX_TRANSACTION_ITEMS
from ._values import Members
from .errors import QuoringError
from .ops import Condition, Operation

MAX_RANGES = 100

Send = Callable[[Sequence[Condition | Operation]], Awaitable[list[Members]]]
Read = Callable[[dict[Hashable, Operation]], Awaitable[list[Members]]]
"""Sends reads, which come with their names."""


class Source:
    def __init__(self, send: Read) -> None:
        self._send = send
        self._asked: dict[Hashable, Operation] = {}
        self._wanted: dict[Hashable, Operation] = {}
        self._fetched: dict[Hashable, Members] = {}
        self._requests = 0
        self._uses_fetched = False

    @property
    def answers(self) -> int:
        """The number of instants at which this run has read."""
        return self._requests + self._uses_fetched

    async def begin_run(self) -> None:
        self._asked, self._fetched, self._requests, self._uses_fetched = {}, {}, 0, False
        if not self._wanted:
            return
        try:
            self._fetched = dict(zip(self._wanted, await self._send(self._wanted), strict=True))
        except QuoringError as error:
            if is_passing(error):
                raise
            # The values may be too large for one request.
            self._wanted = {}

    def expect(self, operations: list[Operation]) -> dict[Hashable, Operation]:
        """Notes reads for the next run, and returns them by their names."""
        asked: dict[Hashable, Operation] = {(it.kind, it.key, *it.options.items()): it for it in operations}
        self._asked |= asked
        return asked

    async def read(self, operations: list[Operation]) -> list[Members]:
        asked = self.expect(operations)
        if asked.keys() <= self._fetched.keys():
            self._uses_fetched = True
            return [self._fetched[name] for name in asked]
        self._requests += 1
        return await self._send(asked)

    def end_run(self, has_writes: bool, writes_outside: bool) -> None:
        # A write through the client would outdate what was fetched before the run, and fail each commit.
        if has_writes and writes_outside:
            self._wanted = {}
            return
        if self._requests < 2 and not self._wanted:
            return
        # A reader that follows changing names may come back to those of earlier runs.
        both = self._wanted | self._asked
        fits = len(both) <= MAX_TRANSACTION_ITEMS and sum(it.kind != "get" for it in both.values()) <= MAX_RANGES
        wanted = both if fits and not has_writes else self._asked
        self._wanted = wanted if len(wanted) <= MAX_TRANSACTION_ITEMS else {}
