"""The operations of transactions and batches, and the conditions of transactions.

    db.txn(ops.if_absent("frozen"), ops.add("ann", -30, min=0), ops.add("bob", 30))

An operation with `version` is applied only if its cell has that version. The version 0 stands for an absent cell.
An operation on a whole row has `digest` and `exists` for that.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Literal

from . import _checks, _paging
from ._values import Cell, Duration, Key, Members, Result, Value, columns_in, dump, result_of, value_members

# `list` is left out, so that `import *` does not hide the built-in.
__all__ = [
    "Condition",
    "Operation",
    "add",
    "append",
    "delete",
    "delete_row",
    "get",
    "if_absent",
    "if_digest",
    "if_empty",
    "if_exists",
    "if_lease",
    "if_lock",
    "if_not_empty",
    "if_row_absent",
    "if_row_digest",
    "if_row_exists",
    "if_value",
    "if_version",
    "merge",
    "put",
    "row",
    "touch",
]

_OF_MANY_CELLS = {"list": "list", "row": "get", "delete_row": "delete"}
"""The `op` that the API has for each of these kinds."""


@dataclass(slots=True)
class Operation:
    """The functions of this module make it. Its `key` is a cell, the name of a row, or the prefix of a list."""

    kind: Literal["get", "put", "delete", "touch", "add", "append", "merge", "list", "row", "delete_row"]
    key: str | Cell
    version: int | None = None
    options: dict[str, str | int] = field(default_factory=dict)
    operand: bytes = field(default=b"", repr=False)
    content_type: str | None = None

    def members(self) -> Members:
        """Returns the operation as the API's JSON has it."""
        if self.kind in _OF_MANY_CELLS:
            return {"op": _OF_MANY_CELLS[self.kind], **self.options}
        members: Members = {"op": self.kind, **_naming(self.key), **self.options}
        if self.kind in ("put", "append"):
            members |= value_members(self.operand)
        elif self.kind in ("add", "merge"):
            members["by" if self.kind == "add" else "patch"] = json.loads(self.operand)
        if self.content_type is not None:
            members["content_type"] = self.content_type
        if self.version is not None:
            members["if_version"] = self.version
        return members

    def _result(self, members: Members) -> Result:
        if self.kind == "row":
            return Result(0, digest=members["digest"], columns=columns_in(str(self.key), members))
        return Result(members.get("version", 0)) if self.kind == "delete_row" else result_of(members)


@dataclass(slots=True)
class Condition:
    """A condition of a transaction. The functions of this module make it."""

    members: Members


def _naming(key: str | Cell) -> Members:
    return {"key": key} if isinstance(key, str) else key._asdict()


def _range(table: str | None, bounds: dict[str, str | None]) -> Members:
    members = {"prefix": ""} | {name: bound for name, bound in bounds.items() if bound}
    return members if table is None else {"table": _checks.name(table, "a table"), **members}


def _row(table: str, row: str) -> Members:
    return {"table": _checks.name(table, "a table"), "row": _checks.name(row, "a row")}


def _on_row(
    kind: Literal["row", "delete_row"], table: str, row: str, digest: str | None, exists: bool | None
) -> Operation:
    options = _row(table, row)
    if digest is not None and exists is not None:
        raise ValueError("give either digest or exists")
    if digest is not None:
        options["if_digest"] = _checks.string(digest, "a digest")
    if exists is not None:
        options["if_exists"] = _checks.flag(exists, "exists")
    return Operation(kind, options["row"], options=options)


def _operation(
    kind: Literal["get", "put", "delete", "touch", "add", "append", "merge"],
    key: Key,
    version: int | None,
    ttl: Duration | None = None,
    lease: str | None = None,
) -> Operation:
    operation = Operation(kind, _checks.key(key), None if version is None else _checks.version(version))
    if ttl is not None:
        operation.options["ttl"] = _checks.duration_text(_checks.seconds(ttl, "ttl"))
    if lease is not None:
        operation.options["lease"] = _checks.name(lease, "the id of a lease")
    return operation


def _with_value(operation: Operation, value: Value, content_type: str | None) -> Operation:
    operation.operand, operation.content_type = _checks.value(value)
    if content_type is not None:
        operation.content_type = _checks.header(content_type, "content_type")
    return operation


def get(key: Key) -> Operation:
    """Reads a cell as it was before the transaction or the batch."""
    return _operation("get", key, None)


def row(
    table: str, row: str, *, values: bool = True, digest: str | None = None, exists: bool | None = None
) -> Operation:
    """Reads the `columns` of a row, and its `digest`, as they were before the transaction or the batch."""
    operation = _on_row("row", table, row, digest, exists)
    if not _checks.flag(values, "values"):
        operation.options["values"] = False
    return operation


def list(
    prefix: str = "",
    *,
    table: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    limit: int | None = None,
    after: str | None = None,
    values: bool = True,
) -> Operation:
    """Reads flat keys, or the rows of a table, by name, as they were before the transaction. A batch cannot list."""
    options = _range(table, _paging.bounds(prefix, start, end, after, reverse))
    options |= {"reverse": reverse, "values": _checks.flag(values, "values")}
    if limit is not None:
        options["limit"] = _checks.integer(limit, "limit", 1, _checks.MAX_RANGE_CELLS)
    return Operation("list", options["prefix"], options=options)


def put(
    key: Key,
    value: Value,
    *,
    version: int | None = None,
    ttl: Duration | Literal["keep"] | None = None,
    expires_at: datetime | None = None,
    lease: str | None = None,
    content_type: str | None = None,
) -> Operation:
    """Writes a cell. `lease` is the id of a lease, or `"keep"` to leave the cell with the lease that it has.

    In a transaction, `ttl="keep"` leaves the cell with the expiry that it had before.
    """
    operation = _with_value(_operation("put", key, version, None if ttl == "keep" else ttl, lease), value, content_type)
    if ttl == "keep":
        operation.options["ttl"] = "keep"
    if expires_at is not None:
        if not isinstance(expires_at, datetime):
            raise _checks.wrong_type("expires_at", "a datetime", expires_at)
        if expires_at.utcoffset() is None:
            raise ValueError("expires_at needs a time zone, as in datetime.now(UTC)")
        utc = expires_at.astimezone(UTC).replace(tzinfo=None)
        operation.options["expires_at"] = utc.isoformat(timespec="milliseconds") + "Z"
    return operation


def delete(key: Key, *, version: int | None = None) -> Operation:
    """Removes a cell."""
    return _operation("delete", key, version)


def delete_row(table: str, row: str, *, digest: str | None = None, exists: bool | None = None) -> Operation:
    """Removes all columns of a row, also those that earlier operations have written."""
    return _on_row("delete_row", table, row, digest, exists)


def touch(key: Key, ttl: Duration | None, *, version: int | None = None) -> Operation:
    """Gives a cell a new TTL, or with `None` removes its TTL."""
    operation = _operation("touch", key, version, ttl)
    operation.options.setdefault("ttl", "none")
    return operation


def add(
    key: Key,
    by: int = 1,
    *,
    min: int | None = None,
    max: int | None = None,
    version: int | None = None,
    ttl: Duration | None = None,
    lease: str | None = None,
) -> Operation:
    """Adds to a number, unless the sum would break a bound. `ttl` applies only to a new cell."""
    operation = _operation("add", key, version, ttl, lease)
    operation.operand = b"%d" % _checks.integer(by, "by")
    for name, bound in ("min", min), ("max", max):
        if bound is not None:
            operation.options[name] = _checks.integer(bound, name)
    return operation


def append(
    key: Key, value: Value, *, version: int | None = None, ttl: Duration | None = None, lease: str | None = None
) -> Operation:
    """Appends to a value. `ttl` applies only to a new cell."""
    return _with_value(_operation("append", key, version, ttl, lease), value, None)


def merge(
    key: Key,
    patch: dict[str, object],
    *,
    version: int | None = None,
    ttl: Duration | None = None,
    lease: str | None = None,
) -> Operation:
    """Applies a JSON merge patch, in which `None` removes a member. `ttl` applies only to a new cell."""
    # Any other patch would replace the whole value.
    if not isinstance(patch, dict):
        raise _checks.wrong_type("a patch", "a dict", patch)
    operation = _operation("merge", key, version, ttl, lease)
    operation.operand = dump(patch)
    return operation


def if_version(key: Key, version: int) -> Condition:
    """Holds if the cell has this version."""
    return Condition({**_naming(_checks.key(key)), "version": _checks.version(version)})


def if_exists(key: Key) -> Condition:
    """Holds if the cell exists."""
    return Condition({**_naming(_checks.key(key)), "exists": True})


def if_absent(key: Key) -> Condition:
    """Holds if the cell does not exist."""
    return Condition({**_naming(_checks.key(key)), "exists": False})


def if_value(key: Key, value: Value) -> Condition:
    """Holds if the cell has exactly these bytes."""
    return Condition({**_naming(_checks.key(key)), **value_members(_checks.value(value)[0])})


def if_row_exists(table: str, row: str) -> Condition:
    """Holds if the row has a column."""
    return Condition({**_row(table, row), "exists": True})


def if_row_absent(table: str, row: str) -> Condition:
    """Holds if the row has no column."""
    return Condition({**_row(table, row), "exists": False})


def if_row_digest(table: str, row: str, digest: str) -> Condition:
    """Holds if the row has the same columns and versions as when `row` returned this digest."""
    return Condition({**_row(table, row), "digest": _checks.string(digest, "a digest")})


def if_digest(
    prefix: str,
    digest: str,
    *,
    table: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    after: str | None = None,
) -> Condition:
    """Holds if a `list` with these bounds, which has returned this digest, would find the same names and versions.

    `reverse` only says on which side of `after` the range lies.
    """
    bounds = _paging.bounds(prefix, start, end, after, reverse)
    return Condition({**_range(table, bounds), "digest": _checks.string(digest, "a digest")})


def if_empty(
    prefix: str = "",
    *,
    table: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    after: str | None = None,
) -> Condition:
    """Holds if a range has no flat key, or no row of a table."""
    return Condition({**_range(table, _paging.bounds(prefix, start, end, after, reverse)), "exists": False})


def if_not_empty(
    prefix: str = "",
    *,
    table: str | None = None,
    start: str | None = None,
    end: str | None = None,
    reverse: bool = False,
    after: str | None = None,
) -> Condition:
    """Holds if a range has a flat key, or a row of a table."""
    return Condition({**_range(table, _paging.bounds(prefix, start, end, after, reverse)), "exists": True})


def if_lease(lease: str) -> Condition:
    """Holds if the lease with this id has not ended."""
    return Condition({"lease": _checks.name(lease, "the id of a lease")})


def if_lock(name: str, lease: str, token: int) -> Condition:
    """Holds if the lease still holds the lock with this fencing token. A lock's `txn` adds it by itself."""
    lock = _checks.name(name, "the name of a lock")
    return Condition({"lock": lock, **if_lease(lease).members, "token": _checks.version(token, "a fencing token")})
