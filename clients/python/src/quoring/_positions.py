"""The position of a row on the ring, as each partitioner of a cluster computes it."""

from __future__ import annotations

import hashlib
import zlib

from ._xxh3 import MAX_BYTES, xxh3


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
