"""Notices when a function changes what it has read through a client, and not through its transaction.

Such a write spoils its own run. For example, a function reads a balance and calls `db.add` for `tx.add`. Each run
charges the account and then fails to commit, so running it until the timeout would charge hundreds of times.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import NamedTuple
from urllib.parse import unquote

from ._connection import Request
from ._reads import Outdated, Reads, Span, cell_of, key_of
from ._values import Cell, Members, RowName
from .errors import Conflict
from .ops import Condition

MAX_SPOILED_RUNS = 3

_UNCHANGING = ("get", "list", "touch")
"""A new TTL changes no version."""


class Spoiler(NamedTuple):
    written: Cell
    failed: Condition
    is_transaction: bool
    """Whether a further function has committed the write."""

    def explain(self) -> str:
        name = key_of(self.written)
        by = "a further function" if self.is_transaction else "the client"
        return (
            f"the function reads {name if isinstance(name, str) else tuple(name)!r} and then changes it through {by}, "
            f"which has spoiled {MAX_SPOILED_RUNS} of its runs; those outside writes were applied, and the function's "
            "transaction was not; write through the function's transaction"
        )


class OutsideWrites:
    """The writes with which one run has changed its own reads."""

    def __init__(self, reads: Reads, servers: Collection[str], keys: set[str], is_forbidden: bool) -> None:
        """`keys` has the idempotency keys of the call's earlier spoilers. A repeat with one changes nothing."""
        self.spoilers: dict[object, Spoiler] = {}
        self.has_any = False
        """Whether the run has written outside at all, also before its reads."""
        self.reads: Reads | None = reads
        """`None` once the run has ended. A task that it has started keeps this object, and must not keep its values."""
        self._keys = keys
        self._servers = servers
        self._is_forbidden = is_forbidden

    def note(self, request: Request, servers: Collection[str], is_transaction: bool, token: object) -> None:
        """Takes a write before it is sent, because the function may not await it."""
        reads, key = self.reads, request.headers.get("Idempotency-Key")
        if not reads or key in self._keys or not any(server in self._servers for server in servers):
            return
        self.has_any = True
        for name in _written_by(request, reads):
            for failed in reads.changed_by([name]).values():
                self._keys.update([key] if key else [])
                spoiler = self.spoilers[token] = Spoiler(name, failed, is_transaction)
                if self._is_forbidden:
                    reads.failure = Outdated(failed)
                    raise Conflict(spoiler.explain())
                return


def _present(reads: Reads, deleted: Span) -> list[Cell]:
    """A delete changes nothing that the run has read as absent."""
    return [cell for cell, entry in reads.cells.copy().items() if entry and cell in deleted]


def _written_by_item(item: Members, reads: Reads) -> list[Cell]:
    kind = item.get("op") or item["type"].lower()
    if kind in _UNCHANGING:
        return []
    if "key" not in item and "column" not in item:
        return _present(reads, Span.of_row(RowName(item["table"], item["row"])))
    cell = cell_of(item["key"]) if "key" in item else Cell(item["table"], item["row"], item["column"])
    if not (entry := reads.cells.get(cell)) and kind == "delete":
        return []
    # A batch succeeds as a whole even if such a condition fails.
    return [cell] if item.get("if_version") in (None, entry.version if entry else 0) else []


def _written_by(request: Request, reads: Reads) -> list[Cell]:
    """Reads the request itself, so that no kind of call can be forgotten."""
    route, *names = (unquote(segment) for segment in request.path[1:].split("/"))
    query = request.query or {}
    if route in ("txn", "batch", "message"):
        body = json.loads(request.body or b"")
        items = [body] if route == "message" else body["then"] if route == "txn" else body
    elif route not in ("kv", "data"):
        return []
    elif len(names) == (route == "data"):
        prefix, start, end = (str(query.get(bound) or "") for bound in ("prefix", "from", "to"))
        return _present(reads, Span(names[0] if names else None, prefix, start, end or None))
    else:
        named = {"key": "/".join(names)} if route == "kv" else dict(zip(Cell._fields, names, strict=False))
        if route == "data" and len(names) == 2 and request.body:
            columns = json.loads(request.body).items()
            items = [{**named, "column": name, "op": "delete" if value is None else "put"} for name, value in columns]
        else:
            kind = query.get("op", "touch") if request.method == "PATCH" else request.method.lower()
            items = [{**named, "op": kind}]
    return [cell for item in items for cell in _written_by_item(item, reads)]
