"""Lists, which fetch their own pages, and calls about a range of names.

A range has the names that begin with `prefix`, from `start` on and before `end`. A list is not a snapshot.
Its `limit` is the most items that it yields. It begins behind the name `after`, in its own direction, so the last name
of one page is the `after` of the next.
"""

from __future__ import annotations

import builtins
from collections.abc import AsyncIterator

from . import _checks, _paging
from ._cells import Cells
from ._connection import Query, Request, parse, unknown
from ._values import Deleted, Entry, Members, Row, entry_of, row_in
from .errors import QuoringError


def _path(table: str | None) -> str:
    return "/kv" if table is None else f"/data/{_checks.segment(_checks.name(table, 'a table'))}"


def _by_name(
    prefix: str, start: str | None, end: str | None, after: str | None, reverse: bool, delimiter: str | None
) -> Query:
    delimiter = None if delimiter is None else _checks.name(delimiter, "delimiter")
    bounds = _paging.bounds(prefix, start, end, after, reverse, delimiter)
    return {**bounds, "order": "name", "reverse": "true" if reverse else None, "delimiter": delimiter}


def _keys_without_folders(page: Members) -> tuple[list[Members], int]:
    return page["keys"], len(page.get("prefixes", ()))


class Lists(Cells):
    async def list(
        self,
        prefix: str = "",
        *,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        delimiter: str | None = None,
        limit: int | None = None,
        after: str | None = None,
    ) -> AsyncIterator[Entry]:
        """Yields flat keys with their values, by name. With a `delimiter`, it leaves out the keys in folders.

        For a page, give a `limit`. The last name of a page is the `after` of the next one, also in `reverse`.
        """
        query = {**_by_name(prefix, start, end, after, reverse, delimiter), **self._freshness, "values": "true"}
        async for cells in self._limited(_path(None), query, limit, _keys_without_folders):
            for cell in cells:
                yield entry_of(cell["key"], cell)

    async def keys(
        self,
        prefix: str = "",
        *,
        table: str | None = None,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        delimiter: str | None = None,
        limit: int | None = None,
        after: str | None = None,
    ) -> AsyncIterator[str]:
        """Yields the names of flat keys, or of a table's rows, in order. It has pages as `list` does.

        A name that has the `delimiter` after the prefix is cut behind it, and stands once for its whole folder.
        """

        def sift(page: Members) -> tuple[builtins.list[str], int]:
            names = [item["key"] for item in page["keys"]] if table is None else [item["row"] for item in page["rows"]]
            return sorted(names + page.get("prefixes", []), reverse=reverse), 0

        query = {**_by_name(prefix, start, end, after, reverse, delimiter), **self._freshness, "values": "false"}
        async for names in self._limited(_path(table), query, limit, sift):
            for name in names:
                yield name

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
    ) -> AsyncIterator[Row]:
        """Yields the rows of a table with their columns, by name. It has pages as `list` does."""
        path = _path(_checks.name(table, "a table"))
        query = {**_by_name(prefix, start, end, after, reverse, None), **self._freshness, "values": "true"}
        async for items in self._limited(path, query, limit, lambda page: (page["rows"], 0)):
            for item in items:
                name = item["row"]
                if not item.get("too_large"):
                    yield row_in(item)
                elif columns := await self.row(table, name):
                    yield Row(name, columns)

    async def tables(self, *, limit: int | None = None, after: str | None = None) -> AsyncIterator[str]:
        """Yields the names of the tables, in order. It has pages as `list` does."""
        pages = self._following("/data", self._freshness, limit, after, lambda page: dict.fromkeys(page["tables"]))
        async for tables in pages:
            for name, _ in tables:
                yield name

    async def count(
        self, prefix: str = "", *, table: str | None = None, start: str | None = None, end: str | None = None
    ) -> int:
        """Counts flat keys, or the rows of a table."""
        query = {**_checks.bounds(prefix, start, end), **self._freshness, "count": "true"}
        total: int = sum([page["count"] async for page in self._pages(_path(table), query)])
        return total

    async def delete_range(
        self,
        prefix: str = "",
        *,
        table: str | None = None,
        start: str | None = None,
        end: str | None = None,
        all: bool = False,
    ) -> Deleted:
        """Removes flat keys, or rows of a table, one by one. Without a bound, the call needs `all=True`."""
        bounds = _checks.bounds(prefix, start, end)
        if any(bounds.values()) == _checks.flag(all, "all"):
            raise ValueError("give either a prefix, start or end that is not empty, or all=True")
        deleted, kept, cursor = 0, 0, None
        while True:
            query = {**bounds, "all": "true" if all else None, "cursor": cursor}
            try:
                response = await self._find(Request("DELETE", _path(table), query, is_write=True))
            except QuoringError as error:
                if deleted and not error.may_have_been_applied:
                    raise unknown(error, None) from None
                raise
            page: Members = parse(response) if response else {"deleted": 0, "kept": 0, "next": None}
            deleted, kept, cursor = deleted + page["deleted"], kept + page["kept"], page["next"]
            if not cursor:
                return Deleted(deleted, kept)
