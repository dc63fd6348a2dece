"""The writes that one run of a function has buffered, and the cells as these writes will leave them."""

from __future__ import annotations

import dataclasses
import re
from datetime import UTC, datetime, timedelta

from ._merge import merged
from ._values import Cell, Entry, RowName, expiry_in
from .errors import Refused
from .ops import Operation

_NUMBER = re.compile(rb"[ \t\n\f\r]*([+-]?)0*([0-9]{1,19})[ \t\n\f\r]*").fullmatch
_MIN, _MAX = -(2**63), 2**63 - 1
_REPLACING = ("put", "delete")
_CONTENT_TYPES = {"add": "text/plain", "merge": "application/json"}
"""What an update gives a new cell, if it has no type of its own."""


def _may_be_refused(writes: tuple[Operation, ...]) -> bool:
    """Such writes count even if their result is overwritten."""
    return any(write.kind in ("add", "merge") for write in writes)


def _sum(entry: Entry | None, add: Operation) -> bytes:
    digits = _NUMBER(entry.value if entry else b"0")
    if digits and _MIN <= (number := int(digits[1] + digits[2])) <= _MAX:
        total = number + int(add.operand)
        if int(add.options.get("min", _MIN)) <= total <= int(add.options.get("max", _MAX)):
            return b"%d" % total
        error = Refused(f"the sum of {add.key!r} would be {total}, which breaks a bound")
    else:
        error = Refused(f"the value of {add.key!r} is not a decimal integer of 64 bits")
    error.failed = add
    raise error


def _updated(entry: Entry | None, update: Operation) -> bytes:
    if update.kind == "add":
        return _sum(entry, update)
    if update.kind == "append":
        return (entry.value if entry else b"") + update.operand
    if value := merged(entry.value if entry else b"null", update.operand):
        return value
    error = Refused(f"the value of {update.key!r} is not JSON")
    error.failed = update
    raise error


def _expiry(write: Operation, stored: Entry | None) -> datetime | None:
    ttl = str(write.options.get("ttl", "none"))
    if ttl == "keep":
        return stored.expires_at if stored else None
    if ttl == "none":
        return expiry_in(write.options)
    return datetime.now(UTC) + timedelta(milliseconds=int(ttl.removesuffix("ms")))


@dataclasses.dataclass(slots=True)
class Writes:
    by_cell: dict[Cell | RowName, tuple[Operation, ...]] = dataclasses.field(default_factory=dict)
    """The writes of each cell. Those of a deleted row end with its deletion, and come before those of its cells."""

    def operations(self) -> list[Operation]:
        return [write for writes in self.by_cell.values() for write in writes]

    def buffer(self, cell: Cell, write: Operation) -> None:
        earlier = self.by_cell.get(cell, ())
        if earlier and write.kind in _REPLACING and not _may_be_refused(earlier):
            earlier = ()
        self.by_cell[cell] = (*earlier, write)

    def buffer_deletion(self, row: RowName, delete: Operation) -> None:
        cells = [name for name in self.by_cell if isinstance(name, Cell) and name[:2] == row]
        kept = [write for writes in map(self.by_cell.pop, cells) if _may_be_refused(writes) for write in writes]
        if kept or row not in self.by_cell:
            self.by_cell[row] = (*self.by_cell.get(row, ()), *kept, delete)

    def deletes_row_of(self, name: Cell | RowName) -> bool:
        return name[:2] in self.by_cell

    def rows_with_deletions(self) -> set[str]:
        deleting = ("delete", "delete_row")
        return {name.row for name, writes in self.by_cell.items() if any(write.kind in deleting for write in writes)}

    def buffer_keeping(self, cell: Cell, put: Operation, was_read: bool) -> None:
        """Buffers a put that leaves a cell with its TTL and lease, as the function has read or written them."""
        was_read = was_read and not self.deletes_row_of(cell)
        put.options, touch, exists = {"ttl": "keep", "lease": "keep"} if was_read else {}, None, was_read
        for write in self.by_cell.get(cell, ()):
            if write.kind in _REPLACING:
                put.options, touch = write.options, None
            elif write.kind != "touch" and not exists and "ttl" in write.options:
                put.options = {"ttl": write.options["ttl"]}
            if write.kind != "touch":
                exists = write.kind != "delete"
            elif exists:
                touch = write
        self.buffer(cell, put)
        if touch:
            self.buffer(cell, touch)

    def replaces(self, cell: Cell) -> bool:
        """Returns whether the stored value of a cell does not matter any more."""
        return (cell in self.by_cell and self.by_cell[cell][0].kind in _REPLACING) or self.deletes_row_of(cell)

    def keeps_lifetime(self, cell: Cell) -> bool:
        """Returns whether a cell goes on with its stored TTL or lease."""
        return any("keep" in write.options.values() for write in self.by_cell.get(cell, ()))

    def applied_to(self, cell: Cell, stored: Entry | None, has_value: bool = True) -> Entry | None:
        """Returns a copy of a cell with the function's writes."""
        entry = dataclasses.replace(stored) if stored and not self.deletes_row_of(cell) else None
        for write in self.by_cell.get(cell, ()):
            if write.kind == "delete":
                entry = None
            elif write.kind == "put":
                entry = Entry(cell.row, write.operand, 0, write.content_type, _expiry(write, stored))
                if lease := write.options.get("lease"):
                    entry.lease = (stored.lease if stored else None) if lease == "keep" else str(lease)
            elif write.kind == "touch":
                entry = entry and dataclasses.replace(entry, expires_at=_expiry(write, stored))
            else:
                value = _updated(entry, write) if has_value else b""
                content_type = write.content_type or _CONTENT_TYPES.get(write.kind)
                entry = entry or Entry(cell.row, b"", 0, content_type, _expiry(write, None))
                entry.value, entry.version = value, 0
        return entry
