"""The position of a row or a transaction on the ring, as each partitioner of a cluster computes it."""

from __future__ import annotations

import hashlib
import zlib

from ._values import Members
from ._xxh3 import MAX_BYTES, xxh3

_LAST = 2**64 - 1


def _in_folders(name: bytes) -> int:
    whole, first = xxh3(name), name.find(b"/") + 1
    if not first:
        return whole
    top, second = xxh3(name[:first]) & 0xFFFFFF0000000000, name.find(b"/", first) + 1
    if not second:
        return top | (whole & 0x000000FFFFFFFFFF)
    return top | (xxh3(name[:second]) & 0x000000FFFFF00000) | (whole & 0x00000000000FFFFF)


def position(partitioner: str, row: str) -> int | None:
    """Returns `None` for an unknown partitioner, and for a name that is too long for this client's XXH3."""
    name = row.encode()
    match partitioner:
        case "xxh3":
            return xxh3(name) if len(name) <= MAX_BYTES else None
        case "folders":
            name = name.removeprefix(b"/")
            return _in_folders(name) if len(name) <= MAX_BYTES else None
        case "md5":
            return int.from_bytes(hashlib.md5(name, usedforsecurity=False).digest()[:8], "big")
        case "crc32":
            return zlib.crc32(name) << 32
        case "ordered":
            return int.from_bytes(name[:8].ljust(8, b"\0"), "big")
    return None


def _after(prefix: bytes) -> bytes:
    """Returns the bound behind all names with a prefix. UTF-8 has no byte 255."""
    return prefix[:-1] + bytes([prefix[-1] + 1]) if prefix else b"\xff" * 8


def _end_of_arc(partitioner: str, bounds: Members) -> int | None:
    prefix, start, end = (bounds.get(name, "").encode() for name in ("prefix", "from", "to"))
    start, end = max(prefix, start), min(_after(prefix), end or _after(b""))
    if partitioner == "ordered":
        return int.from_bytes(end[:8].ljust(8, b"\0"), "big")
    if partitioner == "folders":
        first = start.find(b"/", 1) + 1
        for size, free_bits in (first and start.find(b"/", first) + 1, 0xFFFFF), (first, 0xFFFFFFFFFF):
            if size and end <= _after(start[:size]):
                place = position(partitioner, start[:size].decode())
                return None if place is None else place | free_bits
    return _LAST


def home(items: list[Members], partitioner: str) -> int | None:
    """Returns the highest position of a transaction's items, whose shard decides it unless a lease's shard does."""
    highest = 0
    for item in items:
        row = item.get("key") or item.get("row")
        place = position(partitioner, row) if row else _end_of_arc(partitioner, item)
        if place is None or item.get("lease", "keep") != "keep":
            return None
        highest = max(highest, place)
    return highest
