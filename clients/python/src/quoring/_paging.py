"""What `after` and `limit` mean for the requests of a list."""

from __future__ import annotations

import sys

from . import _checks

_SURROGATES = range(0xD800, 0xE000)


def _above_all_with(prefix: str) -> str | None:
    """Returns the lowest name above all that begin with a prefix, if there is one."""
    while prefix := prefix.rstrip(chr(sys.maxunicode)):
        prefix, code = prefix[:-1], ord(prefix[-1]) + 1
        name = prefix + chr(_SURROGATES.stop if code in _SURROGATES else code)
        if len(name.encode()) <= _checks.MAX_NAME_BYTES:
            return name
    return None


def _lowest_above(name: str) -> str | None:
    """A node refuses a bound that is longer than a name."""
    return name + "\0" if len(name.encode()) < _checks.MAX_NAME_BYTES else _above_all_with(name)


def _folder_of(name: str, prefix: str, delimiter: str | None) -> str | None:
    if delimiter and name.startswith(prefix) and (at := name.find(delimiter, len(prefix))) >= 0:
        return name[: at + len(delimiter)]
    return None


def checked_after(after: str | None) -> str:
    """Returns the empty text, which is below every name, for a first page."""
    return "" if after is None else _checks.text(after, "after")


def bounds(
    prefix: str, start: str | None, end: str | None, after: str | None, reverse: bool, delimiter: str | None = None
) -> dict[str, str | None]:
    """Returns the bounds of the part of a range that follows `after`, a parameter that older nodes do not know.

    A folder is one item, which sorts by its own name, so it is listed whole or not at all.
    """
    found, reverse = _checks.bounds(prefix, start, end), _checks.flag(reverse, "reverse")
    if not (after := checked_after(after)):
        return found
    folder = _folder_of(after, found["prefix"] or "", delimiter)
    if reverse:
        highest = _above_all_with(folder) if folder and folder != after else after
        return found | {"to": min(filter(None, [highest, found["to"]]), default=None)}
    if lowest := _above_all_with(folder) if folder else _lowest_above(after):
        return found | {"from": max(lowest, found["from"] or "")}
    return found | {"from": after, "to": after}
