"""Applies a JSON merge patch as a node does: what the patch does not touch keeps its order and its digits."""

from __future__ import annotations

import json
import re
from typing import NoReturn

_SPACE = " \t\n\r"
_BETWEEN_TOKENS = re.compile(f"[{_SPACE},:]*")


def _refuse(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not JSON")


_DECODER = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=_refuse)


def _token(text: str, at: int) -> tuple[str, int]:
    """Returns the next name or value of an object as it is written, and its end. After the last one, it is empty."""
    gap = _BETWEEN_TOKENS.match(text, at)
    start = gap.end() if gap else at
    end = start if text[start] == "}" else _DECODER.raw_decode(text, start)[1]
    return text[start:end], end


def _members(text: str) -> dict[str, tuple[str, str]]:
    """Returns the written name and value of each member. Any other value than an object has none."""
    members: dict[str, tuple[str, str]] = {}
    written, at = _token(text, 1) if text.startswith("{") else ("", 0)
    while written:
        name, (value, at) = json.loads(written), _token(text, at)
        members[name] = members[name][0] if name in members else written, value
        written, at = _token(text, at)
    return members


def _merged(value: str, patch: str) -> str:
    if not patch.startswith("{"):
        return patch
    members = _members(value)
    for name, (written, change) in _members(patch).items():
        written, old = members.get(name, (written, "null"))
        members[name] = written, _merged(old, change)
        if change == "null":
            del members[name]
    return "{" + ",".join(f"{written}:{member}" for written, member in members.values()) + "}"


def merged(value: bytes, patch: bytes) -> bytes | None:
    """Returns `None` if the value is not JSON."""
    try:
        text = value.decode("utf-8-sig").strip(_SPACE)
        _DECODER.decode(text)
        return _merged(text, patch.decode()).encode()
    except (ValueError, RecursionError):
        return None
