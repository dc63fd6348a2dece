"""The writes that one run of a function has buffered, and the cells as these writes will leave them."""

from __future__ import annotations

import dataclasses
import re
from datetime import UTC, datetime, timedelta

from ._values import Cell, Entry, expiry_in
from .errors import Refused
from .ops import Operation

_NUMBER = re.compile(rb"[ \t\n\f\r]*([+-]?)0*([0-9]{1,19})[ \t\n\f\r]*").fullmatch
_MIN, _MAX = -(2**63), 2**63 - 1
_REPLACING = ("put", "delete")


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


def _expiry(write: Operation, stored: Entry | None) -> datetime | None:
    ttl = str(write.options.get("ttl", "none"))
    if ttl == "keep":
        return stored.expires_at if stored else None
    if ttl == "none":
        return expiry_in(write.options)
    return datetime.now(UTC) + timedelta(milliseconds=int(ttl.removesuffix("ms")))


@dataclasses.dataclass(slots=True)
class Writes:
    by_cell: dict[Cell, tuple[Operation, ...]] = dataclasses.field(default_factory=dict)

    def operations(self) -> list[Operation]:
        return [write for writes in self.by_cell.values() for write in writes]

    def buffer(self, cell: Cell, write: Operation) -> None:
        earlier = self.by_cell.get(cell, ())
        # An addition may be refused, so it counts even if its sum is overwritten.
        if write.kind in _REPLACING and all(other.kind != "add" for other in earlier):
            earlier = ()
        self.by_cell[cell] = (*earlier, write)

    def buffer_keeping(self, cell: Cell, put: Operation, was_read: bool) -> None:
        """Buffers a put that leaves a cell with its TTL and lease, as the function has read or written them."""
        put.options, touch, exists = {"ttl": "keep", "lease": "keep"} if was_read else {}, None, was_read
        for write in self.by_cell.get(cell, ()):
            if write.kind in _REPLACING:
                put.options, touch = write.options, None
            elif write.kind == "add" and not exists and "ttl" in write.options:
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
        return cell in self.by_cell and self.by_cell[cell][0].kind in _REPLACING

    def applied_to(self, cell: Cell, stored: Entry | None, has_value: bool = True) -> Entry | None:
        """Returns a copy of a cell with the function's writes."""
        entry = stored and dataclasses.replace(stored)
        for write in self.by_cell.get(cell, ()):
            if write.kind == "delete":
                entry = None
            elif write.kind == "put":
                entry = Entry(cell.row, write.operand, 0, write.content_type, _expiry(write, stored))
                if lease := write.options.get("lease"):
                    entry.lease = (stored.lease if stored else None) if lease == "keep" else str(lease)
            elif write.kind == "touch":
                entry = entry and dataclasses.replace(entry, expires_at=_expiry(write, stored))
            elif write.kind == "add":
                value = _sum(entry, write) if has_value else b""
                entry = entry or Entry(cell.row, b"", 0, "text/plain", _expiry(write, None))
                entry.value, entry.version = value, 0
            else:
                entry = entry or Entry(cell.row, b"", 0, write.content_type)
                entry.value, entry.version = entry.value + write.operand, 0
        return entry
