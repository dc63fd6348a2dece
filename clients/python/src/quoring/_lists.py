"""Lists, which fetch their own pages, and calls about a range of names.

A range has the names that begin with `prefix`, from `start` on and before `end`. A list is not a snapshot.
Its `limit` is the most items that it yields.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from . import _checks
from ._cells import Cells
from ._connection import Request, parse, unknown
from ._values import Deleted, Entry, Members, Row, entry_of, row_in
from .errors import QuoringError

PAGE_ITEMS = 1_000


def _path(table: str | None) -> str:
    return "/kv" if table is None else f"/data/{_checks.segment(_checks.name(table, 'a table'))}"


class Lists(Cells):
    async def _by_name(
        self,
        table: str | None,
        bounds: dict[str, str | None],
        reverse: bool,
        delimiter: str | None,
        limit: int | None,
        values: bool,
    ) -> AsyncIterator[Members]:
        query = {
            **bounds,
            **self._freshness,
            "order": "name",
            "reverse": "true" if _checks.flag(reverse, "reverse") else None,
            "delimiter": None if delimiter is None else _checks.name(delimiter, "delimiter"),
            "values": "true" if values else "false",
        }
        left = None if limit is None else _checks.integer(limit, "limit", 1)
        # A list of values skips the folders, which may fill any number of small pages.
        is_exact = not (values and delimiter)
        query["limit"] = str(min(left, PAGE_ITEMS)) if left and is_exact else None
        async for page in self._pages(_path(table), query):
            if left:
                items = page["keys" if table is None else "rows"]
                del items[left:]
                left -= len(items) + len(page.get("prefixes", []) if is_exact else [])
                query["limit"] = str(min(left, PAGE_ITEMS)) if is_exact else None
            yield page
            if left == 0:
                return

    async def list(
        self,
        prefix: str = "",
        *,
        start: str | None = None,
        end: str | None = None,
        reverse: bool = False,
        delimiter: str | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[Entry]:
        """Yields flat keys with their values, by name. With a `delimiter`, it leaves out the keys in folders."""
        bounds = _checks.bounds(prefix, start, end)
        async for page in self._by_name(None, bounds, reverse, delimiter, limit, values=True):
            for cell in page["keys"]:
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
    ) -> AsyncIterator[str]:
        """Yields the names of flat keys, or of a table's rows, in order.

        A name that has the `delimiter` after the prefix is cut behind it, and stands once for its whole folder.
        """
        bounds = _checks.bounds(prefix, start, end)
        async for page in self._by_name(table, bounds, reverse, delimiter, limit, values=False):
            names = [item["key"] for item in page["keys"]] if table is None else [item["row"] for item in page["rows"]]
            for name in sorted(names + page.get("prefixes", []), reverse=reverse):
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
    ) -> AsyncIterator[Row]:
        """Yields the rows of a table with their columns, by name."""
        _checks.name(table, "a table")
        async for page in self._by_name(table, _checks.bounds(prefix, start, end), reverse, None, limit, values=True):
            for item in page["rows"]:
                name = item["row"]
                if not item.get("too_large"):
                    yield row_in(item)
                elif columns := await self.row(table, name):
                    yield Row(name, columns)

    async def tables(self) -> AsyncIterator[str]:
        """Yields the names of the tables."""
        async for page in self._pages("/data", self._freshness):
            for name in page["tables"]:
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
