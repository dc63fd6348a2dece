"""Calls about one cell or flat key, and about one row."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Literal

from . import _checks, _failures, ops
from ._connection import Query, Request, garbled, parse
from ._runtime import Response
from ._slots import slot_headers
from ._transactions import MAX_BATCH_OPERATIONS, Transactions, json_request, note_lease, note_random_key, of_lease
from ._values import Cell, Duration, Entry, Key, Members, Result, Value, columns_in, entry_of, value_members
from ._waiting import until_changed
from .errors import BatchFailed, Conflict, Gone, QuoringError, Refused, TooLarge
from .ops import Operation

_METHODS = {"put": "PUT", "delete": "DELETE"}


def _may_be_cleaned(key: str | Cell) -> bool:
    return _checks.may_be_cleaned(key) if isinstance(key, str) else any(map(_checks.may_be_cleaned, key))


def _version(response: Response) -> int:
    version = _failures.version_in(response)
    if version is None:
        raise garbled(response, "a proxy that drops the ETag")
    return version


def _entry(key: str | Cell, response: Response) -> Entry:
    headers = response.headers
    name = key if isinstance(key, str) else key.row
    entry = Entry(name, response.body, _version(response), headers.get("Content-Type"))
    if "Quoring-Expires" in headers:
        left = timedelta(milliseconds=int(headers["Quoring-Expires"].removesuffix("ms")))
        entry.expires_at = datetime.now(UTC) + left
    if "Quoring-Lease" in headers:
        entry.lease = headers["Quoring-Lease"]
    return entry


def row_path(table: str, row: str) -> str:
    return f"/data/{_checks.segment(_checks.name(table, 'a table'))}/{_checks.segment(_checks.name(row, 'a row'))}"


class Cells(Transactions):
    async def _write(self, operation: Operation, idempotency_key: str | None, wants_slot: bool = True) -> Result | None:
        """Applies one operation. Returns `None` if it needs a cell that is missing."""
        _checks.size(operation.operand, self._max_value)
        kind, options = operation.kind, operation.options
        if _may_be_cleaned(operation.key) or options.get("ttl") == "keep":
            return await self._in_body(operation, idempotency_key)
        request = Request(_METHODS.get(kind, "PATCH"), _checks.path_of(operation.key), options, operation.operand)
        if kind in ("add", "append", "merge"):
            request.query = {"op": kind, **options}
        if operation.content_type is not None:
            request.headers["Content-Type"] = operation.content_type
        if operation.version == 0:
            request.headers["If-None-Match"] = "*"
        elif operation.version is not None:
            request.headers["If-Match"] = f'"{operation.version}"'
        if options:
            note_lease(request, [operation])
            if "lease" in options:
                note_random_key(request, idempotency_key)
        slots = self._connection.slots
        slot = slots.take() if wants_slot and idempotency_key is None else None
        request.keyed(idempotency_key, slot)
        request.headers |= slot_headers(request.headers["Idempotency-Key"])
        try:
            response = await self._find(request)
        except Gone as error:
            raise of_lease(error) from None
        except (Conflict, Refused) as error:
            if error.status in request.verdicts:
                slots.give_back(slot)
            raise
        except QuoringError as error:
            if not slot or error.status != 422 or error.may_have_been_applied:
                raise
            # A clone of this machine has the same pid, and has used the slot's number. Nothing was applied.
            slots.forget()
            return await self._write(operation, None, wants_slot=False)
        result = None
        if response is not None:
            # A success without its version raises a doubt, so the slot is free only after this.
            result = Result(0) if kind == "delete" else Result(_version(response), response.body)
        slots.give_back(slot)
        return result

    async def _in_body(self, operation: Operation, idempotency_key: str | None) -> Result | None:
        """Sends an operation whose names a proxy might change in a path, or which only a transaction can apply."""
        if "lease" in operation.options or operation.options.get("ttl") == "keep":
            return (await self.txn(operation, idempotency_key=idempotency_key))[0]
        try:
            return (await self.batch(operation, idempotency_key=idempotency_key))[0]
        except BatchFailed as error:
            assert isinstance(error.results[0], QuoringError)
            raise error.results[0] from None

    async def _create_or_change(self, operation: Operation, idempotency_key: str | None) -> Result:
        result = await self._write(operation, idempotency_key)
        if result is None:
            raise QuoringError("the node knows no such path; a proxy may have changed it")
        return result

    async def get(self, key: Key) -> Entry | None:
        """Returns a flat key, or the cell `(table, row, column)`. Returns `None` if it does not exist."""
        checked = _checks.key(key)
        if _may_be_cleaned(checked):
            response = await self._call(_get_in_body(checked))
            name, (result,) = checked if isinstance(checked, str) else checked.row, parse(response)
            return entry_of(name, result) if result["status"] == 200 else None
        found = await self._find(Request("GET", _checks.path_of(checked), self._freshness))
        if found is None:
            return None
        entry = _entry(checked, found)
        if self._freshness and "Quoring-Staleness-Ms" in found.headers:
            entry.staleness = int(found.headers["Quoring-Staleness-Ms"]) / 1000
        return entry

    async def get_many(self, *keys: Key) -> list[Entry | None]:
        """Works as `get` for up to 1,000 keys, in one request and at one instant. The read is linearizable."""
        gets = [ops.get(key) for key in keys]
        results = await self._txn(gets, None) if gets else []
        names = (get.key if isinstance(get.key, str) else get.key.row for get in gets)
        return [entry_of(name, it) if it["status"] == 200 else None for name, it in zip(names, results, strict=True)]

    async def put(
        self,
        key: Key,
        value: Value,
        *,
        version: int | None = None,
        ttl: Duration | Literal["keep"] | None = None,
        expires_at: datetime | None = None,
        lease: str | None = None,
        content_type: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Writes a value, and returns its version.

        With `version`, the call raises `Conflict` unless the cell has that version; 0 stands for an absent cell.
        `lease` is the id of a lease, or `"keep"` to leave the cell with the lease that it has. Likewise,
        `ttl="keep"` leaves it with its expiry.
        """
        put = ops.put(
            key, value, version=version, ttl=ttl, expires_at=expires_at, lease=lease, content_type=content_type
        )
        return (await self._create_or_change(put, idempotency_key)).version

    async def create(
        self,
        key: Key,
        value: Value,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        lease: str | None = None,
        content_type: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Works as `put`, and raises `Conflict` if the cell exists."""
        put = ops.put(key, value, version=0, ttl=ttl, expires_at=expires_at, lease=lease, content_type=content_type)
        return (await self._create_or_change(put, idempotency_key)).version

    async def update(
        self,
        key: Key,
        value: Value,
        *,
        version: int,
        ttl: Duration | Literal["keep"] | None = None,
        expires_at: datetime | None = None,
        lease: str | None = None,
        content_type: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Works as `put`, and raises `Conflict` unless the cell has this version."""
        version = _checks.version(version)
        put = ops.put(
            key, value, version=version, ttl=ttl, expires_at=expires_at, lease=lease, content_type=content_type
        )
        return (await self._create_or_change(put, idempotency_key)).version

    async def delete(self, key: Key, *, version: int | None = None, idempotency_key: str | None = None) -> bool:
        """Removes a cell, and returns whether it has existed."""
        return await self._write(ops.delete(key, version=version), idempotency_key) is not None

    async def touch(
        self, key: Key, ttl: Duration | None, *, version: int | None = None, idempotency_key: str | None = None
    ) -> bool:
        """Gives a cell a new TTL, or with `None` removes its TTL. Returns whether the cell exists."""
        return await self._write(ops.touch(key, ttl, version=version), idempotency_key) is not None

    async def add(
        self,
        key: Key,
        by: int = 1,
        *,
        min: int | None = None,
        max: int | None = None,
        version: int | None = None,
        ttl: Duration | None = None,
        lease: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Adds to a number, and returns the sum. Raises `Refused` if the sum would break a bound."""
        add = ops.add(key, by, min=min, max=max, version=version, ttl=ttl, lease=lease)
        return (await self._create_or_change(add, idempotency_key)).number

    async def append(
        self,
        key: Key,
        value: Value,
        *,
        version: int | None = None,
        ttl: Duration | None = None,
        lease: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Appends to a value, and returns the new version."""
        append = ops.append(key, value, version=version, ttl=ttl, lease=lease)
        return (await self._create_or_change(append, idempotency_key)).version

    async def merge(
        self,
        key: Key,
        patch: dict[str, object],
        *,
        version: int | None = None,
        ttl: Duration | None = None,
        lease: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Applies a JSON merge patch, in which `None` removes a member. Returns the new version."""
        merge = ops.merge(key, patch, version=version, ttl=ttl, lease=lease)
        return (await self._create_or_change(merge, idempotency_key)).version

    async def wait_for(self, key: Key, version: int = 0, *, timeout: Duration | None = None) -> Entry | None:
        """Waits until a cell has another version than this one, by default until it exists.

        Returns the cell, or `None` if it is gone. Values may be skipped. Raises `TimeoutError` after `timeout`,
        or up to 3 s later during an outage. The read is linearizable, and no part of a session.
        """
        checked, seconds = _checks.key(key), _checks.patience(timeout, "timeout")
        response = await until_changed(self._connection, _checks.path_of(checked), _checks.version(version), seconds)
        return _entry(checked, response) if response else None

    async def row(
        self, table: str, row: str, *, limit: int | None = None, after: str | None = None
    ) -> dict[str, Entry] | None:
        """Returns the columns of a row at one instant, or `None`. A row beyond 64 MiB is read in several pages.

        With `limit` or `after`, it lists a page of the columns by name, and returns `None` if that is empty.
        """
        path, row = row_path(table, row), _checks.name(row, "a row")
        if limit is None and after is None:
            with contextlib.suppress(TooLarge):
                response = await self._find(Request("GET", path, self._freshness))
                return (response and columns_in(row, parse(response))) or None
        query: Query = {"limit": _checks.MAX_RANGE_CELLS, **self._freshness}
        pages = self._following(path, query, limit, after, lambda page: columns_in(row, page))
        return {name: entry async for columns in pages for name, entry in columns} or None

    async def write_row(
        self,
        table: str,
        row: str,
        columns: Mapping[str, Value | None],
        *,
        ttl: Duration | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Writes columns of a row at one instant, and returns their version. `None` removes a column."""
        if not isinstance(columns, Mapping):
            raise _checks.wrong_type("columns", "a mapping", columns)
        if not 0 < len(columns) <= MAX_BATCH_OPERATIONS:
            raise ValueError(f"a write has {len(columns):,} columns, and must have 1 to {MAX_BATCH_OPERATIONS:,}")
        changes = {_checks.name(name, "a column"): self._change(value) for name, value in columns.items()}
        request = json_request("PATCH", row_path(table, row), changes)
        request.query = {"ttl": None if ttl is None else _checks.duration_text(_checks.seconds(ttl, "ttl"))}
        version: int = parse(await self._call(request.keyed(idempotency_key)))["version"]
        return version

    def _change(self, value: Value | None) -> Members | None:
        if value is None:
            return None
        body, content_type = _checks.value(value)
        _checks.size(body, self._max_value)
        return value_members(body) | ({"content_type": content_type} if content_type else {})

    async def delete_row(self, table: str, row: str, *, idempotency_key: str | None = None) -> bool:
        """Removes a row at one instant, and returns whether it has existed."""
        return await self._find(Request("DELETE", row_path(table, row)).keyed(idempotency_key)) is not None

    async def message(self, kind: Literal["GET", "SET", "DELETE"], key: str, value: str | None = None) -> Members:
        """Sends a message about a flat key, and returns the reply. It has no idempotency key, so prefer `put`."""
        if value is not None:
            value = _checks.text(value, "a value", self._max_value)
        request = json_request("POST", "/message", {"type": kind, "key": _checks.name(key, "a key"), "value": value})
        request.is_write = kind != "GET"
        reply: Members = parse(await self._call(request))
        return reply


def _get_in_body(key: str | Cell) -> Request:
    def judge(response: Response) -> None:
        (result,) = parse(response)
        if result["status"] not in (200, 404):
            raise _failures.of_problem(result)

    request = json_request("POST", "/batch", [ops.get(key).members()])
    request.judge = judge
    return request
