"""The calls of a function that runs as a transaction."""

from __future__ import annotations

import builtins
import itertools
from datetime import datetime

from . import _checks, ops
from ._reads import Reads, Span, cell_of
from ._values import Duration, Entry, Key, Row, Value
from ._writes import Writes
from .ops import Operation


class AsyncTransaction:
    """What the function of `transact` reads and writes through, in one thread.

    Reads are linearizable and repeatable. They show the function's own writes, with the version 0. Writes send nothing
    until the function returns, so under asyncio only reads are awaited.
    """

    def __init__(self, reads: Reads, writes: Writes) -> None:
        self._reads = reads
        self._writes = writes

    async def get(self, key: Key) -> Entry | None:
        """Returns a flat key, or the cell `(table, row, column)`. Returns `None` if it does not exist."""
        return (await self.get_many(key))[0]

    async def get_many(self, *keys: Key) -> builtins.list[Entry | None]:
        """Works as `get` for each key, in one request."""
        cells = [cell_of(key) for key in keys]
        await self._reads.fetch([cell for cell in cells if not self._writes.replaces(cell)])
        return [self._writes.applied_to(cell, self._reads.cells.get(cell)) for cell in cells]

    async def list(
        self,
        prefix: str = "",
        *,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> builtins.list[Entry]:
        """Returns flat keys by name. With a `limit`, changes beyond the part that it reads are no conflict."""
        return [row.columns[_checks.FLAT_COLUMN] for row in await self._rows(None, prefix, start, end, reverse, limit)]

    async def keys(
        self,
        prefix: str = "",
        *,
        table: str | None = None,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> builtins.list[str]:
        """Works as `list`, for the names of flat keys or of a table's rows. It fetches no values."""
        table = None if table is None else _checks.name(table, "a table")
        return [row.name for row in await self._rows(table, prefix, start, end, reverse, limit, values=False)]

    async def rows(
        self,
        table: str,
        prefix: str = "",
        *,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> builtins.list[Row]:
        """Works as `list`, for the rows of a table."""
        return await self._rows(_checks.name(table, "a table"), prefix, start, end, reverse, limit)

    async def _rows(
        self,
        table: str | None,
        prefix: str,
        start: str | None,
        end: str | None,
        reverse: bool,
        limit: int | None,
        values: bool = True,
    ) -> builtins.list[Row]:
        bounds = _checks.bounds(prefix, start, end)
        span = Span(table, bounds["prefix"] or "", bounds["from"] or "", bounds["to"])
        # Another task of the function may delete more while this one waits.
        writes, wanted = Writes({cell: own for cell, own in self._writes.by_cell.items() if cell in span}), None
        if limit is not None:
            deleted = {cell.row for cell, own in writes.by_cell.items() if any(write.kind == "delete" for write in own)}
            wanted = _checks.integer(limit, "limit", 1, _checks.MAX_RANGE_CELLS) + len(deleted)
            wanted = wanted if wanted <= _checks.MAX_RANGE_CELLS else None
        known = await self._reads.scan(span, _checks.flag(reverse, "reverse"), wanted, values)
        stored = self._reads.cells
        cells = sorted((cell for cell in {*stored, *writes.by_cell} if cell in known), reverse=reverse)
        rows: builtins.list[Row] = []
        for name, row in itertools.groupby(cells, lambda cell: cell.row):
            if len(rows) == limit:
                break
            entries = ((cell.column, writes.applied_to(cell, stored.get(cell), values)) for cell in sorted(row))
            if columns := {column: entry for column, entry in entries if entry}:
                rows.append(Row(name, columns))
        return rows

    def _buffer(self, write: Operation) -> None:
        self._reads.check_running()
        self._writes.buffer(cell_of(write.key), write)

    def put(
        self,
        key: Key,
        value: Value,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        lease: str | None = None,
        content_type: str | None = None,
        keep: bool = True,
    ) -> None:
        """Writes a cell. One that the function has read or put before keeps its TTL and its lease.

        With `ttl`, `expires_at`, `lease` or `keep=False`, it keeps neither, as after the client's `put`.
        """
        put = ops.put(key, value, ttl=ttl, expires_at=expires_at, lease=lease, content_type=content_type)
        if not _checks.flag(keep, "keep") or put.options:
            return self._buffer(put)
        self._reads.check_running()
        cell = cell_of(key)
        self._writes.buffer_keeping(cell, put, self._reads.cells.get(cell) is not None)

    def delete(self, key: Key) -> None:
        """Removes a cell, if it exists."""
        self._buffer(ops.delete(key))

    def touch(self, key: Key, ttl: Duration | None) -> None:
        """Gives a cell a new TTL, or with `None` removes its TTL, if the cell exists."""
        self._buffer(ops.touch(key, ttl))

    def add(
        self, key: Key, by: int = 1, *, min: int | None = None, max: int | None = None, ttl: Duration | None = None
    ) -> None:
        """Adds to a number without reading it. If the sum breaks a bound, `transact` raises `Refused`.

        `ttl` applies only to a new cell.
        """
        self._buffer(ops.add(key, by, min=min, max=max, ttl=ttl))

    def append(self, key: Key, value: Value) -> None:
        """Appends to a value without reading it."""
        self._buffer(ops.append(key, value))
