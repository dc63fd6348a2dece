"""The calls of a function that runs as a transaction."""

from __future__ import annotations

import builtins
import itertools
from datetime import datetime
from typing import Literal

from . import _checks, _paging, ops
from ._reads import Reads, Span, cell_of
from ._values import Cell, Duration, Entry, Key, Row, RowName, Value
from ._writes import Writes
from .ops import Operation


def _row_name(table: str, row: str) -> RowName:
    return RowName(_checks.name(table, "a table"), _checks.name(row, "a row"))


def _span(table: str | None, prefix: str, start: str | None, end: str | None, after: str | None, reverse: bool) -> Span:
    bounds = _paging.bounds(prefix, start, end, after, reverse)
    return Span(table, bounds["prefix"] or "", bounds["from"] or "", bounds["to"])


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
        await self._reads.fetch([cell for cell in cells if self._needs_stored(cell)])
        return [self._writes.applied_to(cell, self._reads.cells.get(cell)) for cell in cells]

    def _needs_stored(self, cell: Cell) -> bool:
        return not self._writes.replaces(cell) or (cell not in self._reads.cells and self._writes.keeps_lifetime(cell))

    async def row(self, table: str, row: str) -> dict[str, Entry] | None:
        """Returns the columns of a row, or `None`. A column that appears, changes or vanishes is a conflict."""
        name = _row_name(table, row)
        span = Span.of_row(name)
        writes = self._writes_in(span)
        if writes.deletes_row_of(name):
            await self._reads.fetch([it for it in writes.by_cell if isinstance(it, Cell) and self._needs_stored(it)])
        else:
            await self._reads.fetch_row(name)
        rows = self._shown(span, writes, reverse=False, limit=None, values=True)
        return rows[0].columns if rows else None

    async def list(
        self,
        prefix: str = "",
        *,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        after: str | None = None,
    ) -> builtins.list[Entry]:
        """Returns flat keys by name. With a `limit`, changes beyond the part that it reads are no conflict."""
        rows = await self._rows(_span(None, prefix, start, end, after, reverse), reverse, limit)
        return [row.columns[_checks.FLAT_COLUMN] for row in rows]

    async def keys(
        self,
        prefix: str = "",
        *,
        table: str | None = None,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        after: str | None = None,
    ) -> builtins.list[str]:
        """Works as `list`, for the names of flat keys or of a table's rows. It fetches no values."""
        span = _span(None if table is None else _checks.name(table, "a table"), prefix, start, end, after, reverse)
        return [row.name for row in await self._rows(span, reverse, limit, values=False)]

    async def rows(
        self,
        table: str,
        prefix: str = "",
        *,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        after: str | None = None,
    ) -> builtins.list[Row]:
        """Works as `list`, for the rows of a table."""
        span = _span(_checks.name(table, "a table"), prefix, start, end, after, reverse)
        return await self._rows(span, reverse, limit)

    def _writes_in(self, span: Span) -> Writes:
        """Returns a copy, because another task of the function may write more while this one waits."""
        return Writes({name: own for name, own in self._writes.by_cell.items() if name in span})

    async def _rows(self, span: Span, reverse: bool, limit: int | None, values: bool = True) -> builtins.list[Row]:
        writes, wanted = self._writes_in(span), None
        if limit is not None:
            wanted = _checks.integer(limit, "limit", 1, _checks.MAX_RANGE_CELLS) + len(writes.rows_with_deletions())
            wanted = wanted if wanted <= _checks.MAX_RANGE_CELLS else None
        return self._shown(await self._reads.scan(span, reverse, wanted, values), writes, reverse, limit, values)

    def _shown(self, known: Span, writes: Writes, reverse: bool, limit: int | None, values: bool) -> builtins.list[Row]:
        """Returns the rows of a range that has been read, as the writes will leave them."""
        stored = self._reads.cells
        names = {*stored, *writes.by_cell}
        cells = sorted((name for name in names if name in known and isinstance(name, Cell)), reverse=reverse)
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
        ttl: Duration | Literal["keep"] | None = None,
        expires_at: datetime | None = None,
        lease: str | None = None,
        content_type: str | None = None,
        keep: bool = True,
    ) -> None:
        """Writes a cell. One that the function has read or put before keeps its TTL and its lease.

        With `ttl`, `expires_at`, `lease` or `keep=False`, it keeps neither, as after the client's `put`.
        `ttl="keep"` leaves a cell with the expiry that it had before the transaction, even without a read.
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

    def delete_row(self, table: str, row: str) -> None:
        """Removes all columns of a row without reading it. Later writes to the row stay."""
        self._reads.check_running()
        self._writes.buffer_deletion(_row_name(table, row), ops.delete_row(table, row))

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

    def append(self, key: Key, value: Value, *, ttl: Duration | None = None) -> None:
        """Appends to a value without reading it. `ttl` applies only to a new cell."""
        self._buffer(ops.append(key, value, ttl=ttl))

    def merge(self, key: Key, patch: dict[str, object], *, ttl: Duration | None = None) -> None:
        """Applies a JSON merge patch without reading the value. If that is not JSON, `transact` raises `Refused`.

        `None` removes a member, and `ttl` applies only to a new cell.
        """
        self._buffer(ops.merge(key, patch, ttl=ttl))
