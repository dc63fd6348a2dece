"""What calls take and return."""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Literal, NamedTuple, TypeAlias


class Cell(NamedTuple):
    """The name of a cell in a table. A plain tuple of three names will do, too."""

    table: str
    row: str
    column: str


class RowName(NamedTuple):
    """The name of a whole row."""

    table: str
    row: str


@dataclass(frozen=True, slots=True)
class Json:
    """A value that is stored as JSON, such as `Json({"port": 80})`."""

    data: Any


Key: TypeAlias = str | tuple[str, str, str]
Value: TypeAlias = bytes | bytearray | memoryview | str | Json
Duration: TypeAlias = float | timedelta
"""Seconds, or a `timedelta`."""

Members: TypeAlias = dict[str, Any]
"""A JSON object of the API."""


class _Decodable:
    __slots__ = ()

    def _bytes(self) -> bytes:
        value: bytes | None = getattr(self, "value", None)
        if value is None:
            raise ValueError(f"{self!r} has no value")
        return value

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self._bytes().decode()

    @property
    def number(self) -> int:
        """The value as an integer."""
        return int(self._bytes())

    def json(self) -> Any:
        """Returns the value, parsed as JSON."""
        return json.loads(self._bytes())


@dataclass(slots=True)
class Entry(_Decodable):
    """A stored value. `key` is the flat key, or the row of a cell."""

    key: str
    value: bytes
    version: int
    content_type: str | None = None
    expires_at: datetime | None = None
    lease: str | None = None
    """The id of its lease; `hidden` if the lease is another token's."""
    staleness: float | None = None
    """For a stale read: an upper bound on its age in seconds, if the node knows one."""


@dataclass(slots=True)
class Result(_Decodable):
    """The result of an operation. A `get` has the value, an `add` the sum, and a `list` or `row` the version 0."""

    version: int
    value: bytes | None = None
    content_type: str | None = None
    expires_at: datetime | None = None
    entries: Sequence[Entry] = field(default=(), repr=False)
    """The flat keys of a `list`."""
    rows: Sequence[Row] = field(default=(), repr=False)
    """The rows of a `list` of a table."""
    digest: str = field(default="", repr=False)
    """What `ops.if_digest` or `ops.if_row_digest` takes to check that a `list` or a `row` is still true."""
    more: bool = field(default=False, repr=False)
    """Whether a `list` has reached its limit, so that more may follow."""
    columns: Mapping[str, Entry] = field(default_factory=dict, repr=False)
    """The columns of a `row`."""


Results: TypeAlias = list[Result | Any]
"""`Any` stands for the `None` of a read, `delete` or `touch` of a missing cell or row. No other needs a check."""


@dataclass(slots=True)
class Row:
    """A row, with its columns by name."""

    name: str
    columns: dict[str, Entry]


@dataclass(slots=True)
class Event(_Decodable):
    """An item of a watch. The kinds `synced` and `reset` name no cell."""

    kind: Literal["put", "delete", "expire", "synced", "reset"]
    key: str = ""
    """The flat key, or the row."""
    column: str = ""
    version: int = 0
    value: bytes | None = None
    content_type: str | None = None
    expires_at: datetime | None = None
    too_large: bool = False
    """Whether the value is left out because it exceeds 256 KiB. Read it by `get`."""
    txn: str | None = None
    """The same text for all events of one transaction."""


@dataclass(frozen=True, slots=True)
class Holder:
    """The holder of a lock."""

    name: str
    token: int
    value: str
    waiting: int


@dataclass(slots=True)
class LeaseInfo:
    """A lease that has not ended. In a list of leases, it has neither cells nor locks."""

    id: str
    expires_in: float
    cells: list[Cell] = field(default_factory=list)
    locks: list[str] = field(default_factory=list)


class Deleted(NamedTuple):
    """How many rows of a range were deleted, and how many stayed because they changed meanwhile or are too large."""

    deleted: int
    kept: int


def value_in(cell: Members) -> bytes | None:
    text: str | None = cell.get("value")
    if text is not None:
        return text.encode()
    return base64.b64decode(cell["base64"]) if "base64" in cell else None


def expiry_in(cell: Members) -> datetime | None:
    return datetime.fromisoformat(cell["expires_at"]) if "expires_at" in cell else None


def entry_of(key: str, cell: Members) -> Entry:
    lease = cell["lease"].get("id", "hidden") if "lease" in cell else None
    return Entry(key, value_in(cell) or b"", cell["version"], cell.get("content_type"), expiry_in(cell), lease)


def columns_in(row: str, item: Members) -> dict[str, Entry]:
    return {column: entry_of(row, cell) for column, cell in item["columns"].items()}


def row_in(item: Members) -> Row:
    return Row(item["row"], columns_in(item["row"], item))


def result_of(cell: Members) -> Result:
    if "digest" in cell:
        entries = [entry_of(item["key"], item) for item in cell.get("keys", [])]
        rows = [row_in(item) for item in cell.get("rows", [])]
        return Result(0, entries=entries, rows=rows, digest=cell["digest"], more=cell["more"])
    return Result(cell["version"], value_in(cell), cell.get("content_type"), expiry_in(cell))


def value_members(value: bytes) -> Members:
    try:
        return {"value": value.decode()}
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}


def dump(data: object) -> bytes:
    return json.dumps(data, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
