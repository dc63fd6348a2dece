"""Checks the arguments of calls before anything is sent, and puts them into the forms of the API."""

from __future__ import annotations

import re
from datetime import timedelta
from urllib.parse import quote

from ._values import Cell, Duration, Json, Key, Value, dump

MAX_NAME_BYTES = 1024
MAX_RANGE_CELLS = 10_000
MAX_TTL_SECONDS = 100 * 365 * 24 * 3600
FLAT_TABLE, FLAT_COLUMN = "kv", "value"

_PLAIN = re.compile(r"[\w~-][\w.~-]*(/[\w~-][\w.~-]*)*", re.ASCII).fullmatch
_CLEANED = re.compile(r"(^|/)\.{0,2}(/|\Z)").search
_HEADER = re.compile(r"[!-~]([ -~]{0,1022}[!-~])?").fullmatch


def wrong_type(what: str, wanted: str, found: object) -> TypeError:
    return TypeError(f"{what} must be {wanted}, not {type(found).__name__}")


def string(found: str, what: str) -> str:
    """Returns a plain `str`. A subclass may print as another text: a member of a `(str, Enum)` prints its name.

    Every check returns the plain type in this way, so callers must use what it returns.
    """
    if not isinstance(found, str):
        raise wrong_type(what, "a str", found)
    return str.__str__(found)


def text(found: str, what: str, max_bytes: int = MAX_NAME_BYTES) -> str:
    if type(found) is not str:
        found = string(found, what)
    try:
        size = len(found.encode())
    except UnicodeEncodeError:
        raise ValueError(f"{what} has a lone surrogate, which UTF-8 cannot carry") from None
    if size > max_bytes:
        raise ValueError(f"{what} has {size:,} bytes, and may have {max_bytes:,}")
    return found


def name(found: str, what: str) -> str:
    if not (found := text(found, what)):
        raise ValueError(f"{what} is empty")
    return found


def key(found: Key) -> str | Cell:
    if isinstance(found, str):
        return name(found, "a key")
    if not isinstance(found, tuple) or len(found) != 3:
        raise wrong_type("a key", "a str, or a tuple of table, row and column", found)
    return Cell(name(found[0], "a table"), name(found[1], "a row"), name(found[2], "a column"))


def bounds(prefix: str, start: str | None, end: str | None) -> dict[str, str | None]:
    # A node ignores an empty bound, and a list would then go on to the end of its table.
    return {
        "prefix": text(prefix, "prefix") or None,
        "from": None if start is None else text(start, "start") or None,
        "to": None if end is None else name(end, "end"),
    }


def value(found: Value) -> tuple[bytes, str | None]:
    """Returns the bytes of a value, and the content type that its Python type implies."""
    if isinstance(found, str):
        return str.encode(found), "text/plain; charset=utf-8"
    if isinstance(found, bytes | bytearray | memoryview):
        return found if type(found) is bytes else bytes(memoryview(found)), None
    if isinstance(found, Json):
        return dump(found.data), "application/json"
    raise wrong_type("a value", "bytes, a str or Json(…)", found)


def size(body: bytes, max_bytes: int) -> None:
    if len(body) > max_bytes:
        raise ValueError(
            f"a value has {len(body):,} bytes, and may have {max_bytes:,}; if the cluster's max_value is higher, "
            "give the client that max_value"
        )


def integer(found: int, what: str, low: int = -(2**63), high: int = 2**63 - 1) -> int:
    if isinstance(found, bool) or not isinstance(found, int):
        raise wrong_type(what, "an int", found)
    found = int.__int__(found)
    if not low <= found <= high:
        raise ValueError(f"{what} must be from {low} to {high}, not {found}")
    return found


def version(found: int, what: str = "a version") -> int:
    return integer(found, what, 0, 2**64 - 1)


def flag(found: bool, what: str) -> bool:
    if not isinstance(found, bool):
        raise wrong_type(what, "a bool", found)
    return found


def seconds(found: Duration, what: str, low: float = 0.001, high: float = MAX_TTL_SECONDS) -> float:
    if isinstance(found, timedelta):
        found = found.total_seconds()
    if isinstance(found, bool) or not isinstance(found, int | float):
        raise wrong_type(what, "a number of seconds or a timedelta", found)
    found = int.__int__(found) if isinstance(found, int) else float.__float__(found)
    if not low <= found <= high:
        raise ValueError(f"{what} must be from {low:g} to {high:,} seconds, not {found}")
    return round(found * 1000) / 1000


def patience(found: Duration | None, what: str) -> float:
    """Returns the seconds of a wait, which `None` makes endless."""
    return float("inf") if found is None else seconds(found, what, 0)


def duration_text(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


def header(found: str, what: str) -> str:
    if not _HEADER(found := string(found, what)):
        raise ValueError(f"{what} must be 1 to 1,024 characters of printable ASCII, without spaces at its ends")
    return found


def may_be_cleaned(name: str) -> bool:
    """Returns whether a proxy may change a path with this name, because it has `.`, `..` or `//`."""
    return _CLEANED(name) is not None


def segment(name: str) -> str:
    """Escapes a name as one segment of a path."""
    return name.replace(".", "%2E") if name in (".", "..") else quote(name, safe="")


def tail(name: str) -> str:
    """Escapes a name as the rest of a path. Harmless slashes stay, because some proxies refuse `%2F`."""
    if _PLAIN(name):
        return name
    return segment(name) if may_be_cleaned(name) else quote(name)


def path_of(key: str | Cell) -> str:
    return "/kv/" + tail(key) if isinstance(key, str) else "/data/" + "/".join(map(segment, key))
