"""What one run of a function has read from the cluster, and the conditions under which all of that still holds."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Collection, Hashable, Iterator

from . import _checks, ops
from ._checks import FLAT_COLUMN, FLAT_TABLE
from ._source import MAX_RANGES, Source
from ._transactions import MAX_TRANSACTION_ITEMS
from ._values import Cell, Entry, Key, Members, RowName, columns_in, entry_of, result_of
from .errors import Conflict
from .ops import Condition, Operation

_LATE_USE = "this transaction has ended; use it only while its function runs, and await all tasks that use it"
_TESTS = ("digest", "exists", "version")


def subject_of(condition: Condition, has_bounds: bool = True) -> tuple[tuple[str, object], ...]:
    """Returns the members that name the key, the row or the range of a condition."""
    others = _TESTS if has_bounds else (*_TESTS, "from", "to")
    return tuple(item for item in condition.members.items() if item[0] not in others)


class Outdated(Conflict):
    """Ends a run that has read something that has changed since."""

    def __init__(self, failed: Condition) -> None:
        super().__init__(f"{dict(subject_of(failed))} has changed")
        self.failed = self.condition = failed


def cell_of(key: Key) -> Cell:
    """A flat key is also a cell of a table, and a function may use both names."""
    checked = _checks.key(key)
    return Cell(FLAT_TABLE, checked, FLAT_COLUMN) if isinstance(checked, str) else checked


def _is_flat(name: Cell | RowName) -> bool:
    """Returns whether a cell is a flat key, or a row would have one."""
    return name.table == FLAT_TABLE and (isinstance(name, RowName) or name.column == FLAT_COLUMN)


def key_of(cell: Cell) -> str | Cell:
    """Returns the shorter name of a cell."""
    return cell.row if _is_flat(cell) else cell


def _unchanged(cell: Cell, entry: Entry | None) -> Condition:
    return ops.if_version(key_of(cell), entry.version if entry else 0)


@dataclasses.dataclass(frozen=True, slots=True)
class Span:
    """A range of flat keys, or of a table's rows. Python orders strings as their UTF-8 is ordered."""

    table: str | None
    prefix: str
    start: str
    end: str | None

    @staticmethod
    def of_row(name: RowName) -> Span:
        return Span(name.table, name.row, name.row, name.row + "\0")

    def __contains__(self, name: Cell | RowName) -> bool:
        return (
            (_is_flat(name) if self.table is None else name.table == self.table)
            and name.row.startswith(self.prefix)
            and self.start <= name.row
            and (self.end is None or name.row < self.end)
        )

    def covers(self, other: Span) -> bool:
        return (
            self.table == other.table
            and other.prefix.startswith(self.prefix)
            and self.start <= other.start
            and (self.end is None or (other.end is not None and other.end <= self.end))
        )


class Reads:
    def __init__(self, source: Source, fences: int) -> None:
        self.cells: dict[Cell, Entry | None] = {}
        self.source = source
        self.failure: Exception | None = None
        """Why the run cannot commit, even if its function has caught this error."""
        self.has_ended = False
        self._under_way = 0
        self._versions: dict[Cell, Condition] = {}
        self._digests: dict[Span, Condition] = {}
        """The conditions of ranges and of whole rows."""
        self._bare: set[Cell] = set()
        """The cells that were listed without their values."""
        self._max_conditions = MAX_TRANSACTION_ITEMS - fences
        self._lists: dict[tuple[Span, bool, int | None, bool], Span] = {}
        """The part of its range that each list has read."""

    @property
    def conditions(self) -> list[Condition]:
        return [*self._versions.values(), *self._digests.values()]

    def changed_by(self, written: Collection[Cell | RowName]) -> dict[Hashable, Condition]:
        """Returns the conditions that a commit of these writes makes false, by their subjects."""
        conditions = [self._versions[name] for name in written if name in self._versions]
        if rows := {name for name in written if isinstance(name, RowName)}:
            conditions += [version for cell, version in self._versions.items() if cell[:2] in rows]
        conditions += [digest for span, digest in self._digests.items() if any(name in span for name in written)]
        return {subject_of(condition): condition for condition in conditions}

    def check_running(self) -> None:
        if self.has_ended:
            self.failure = self.failure or RuntimeError(_LATE_USE)
            raise RuntimeError(_LATE_USE)
        if self.failure:
            raise self.failure

    def check_complete(self) -> None:
        """A task that still reads may mean to write, so a commit could apply only a part of the function."""
        if self.failure or self._under_way:
            raise self.failure or RuntimeError(_LATE_USE)

    @contextlib.contextmanager
    def _noting_failure(self) -> Iterator[None]:
        self.check_running()
        try:
            yield
        except Exception as error:
            if not self.has_ended:
                self.failure = self.failure or error
            raise

    async def _ask(self, operations: list[Operation]) -> list[Members]:
        self._under_way += 1
        try:
            results = await self.source.read(operations)
        finally:
            self._under_way -= 1
        # Other tasks of the function may have read or failed meanwhile.
        self.check_running()
        if len(self._versions) + len(self._digests) + len(operations) > self._max_conditions:
            raise ValueError(f"a function may read {self._max_conditions:,} keys and ranges; a list counts as one")
        return results

    def _knows(self, cell: Cell) -> bool:
        return cell in self.cells or any(cell in span for span in self._digests)

    def _note(self, cell: Cell, entry: Entry | None, has_value: bool = True) -> None:
        earlier = self.cells.get(cell)
        if self._knows(cell) and (earlier and earlier.version) != (entry and entry.version):
            # The function fetches the values of a list of names, and would get only a little further each time.
            if cell in self._bare:
                self.source.expect([ops.get(other) for other in self._bare])
            raise Outdated(_unchanged(cell, earlier))
        if cell not in self.cells or cell in self._bare:
            self.cells[cell] = entry
            (self._bare.discard if has_value or entry is None else self._bare.add)(cell)

    async def fetch(self, cells: list[Cell]) -> None:
        """Reads those of the cells that are not known yet."""
        with self._noting_failure():
            unknown = [cell for cell in dict.fromkeys(cells) if cell in self._bare or not self._knows(cell)]
            results = await self._ask([ops.get(cell) for cell in unknown]) if unknown else []
            for cell, result in zip(unknown, results, strict=True):
                entry = entry_of(cell.row, result) if result["status"] == 200 else None
                if not self._knows(cell):
                    self._versions[cell] = _unchanged(cell, entry)
                self._note(cell, entry)

    async def fetch_row(self, name: RowName) -> None:
        """Reads a row, unless all its columns are known."""
        with self._noting_failure():
            span = Span.of_row(name)
            if any(other.covers(span) for other in self._digests) and not any(cell in span for cell in self._bare):
                return
            (members,) = await self._ask([ops.row(*name)])
            if members["status"] == 200:
                found = {Cell(*name, column): entry for column, entry in columns_in(name.row, members).items()}
                self._note_span(span, found, ops.if_row_digest(*name, members["digest"]))
            else:
                self._note_span(span, {}, ops.if_row_absent(*name))

    async def scan(self, span: Span, reverse: bool, limit: int | None, values: bool) -> Span:
        """Reads a range, and returns the part of it whose cells are known now."""
        with self._noting_failure():
            if known := self._lists.get((span, reverse, limit, values)):
                return known
            if span in self._lists.values() and not (values and self._bare):
                return span
            bounds = dataclasses.asdict(span)
            (members,) = await self._ask([ops.list(**bounds, reverse=reverse, limit=limit, values=values)])
            result, known = result_of(members), span
            found = {Cell(FLAT_TABLE, entry.key, FLAT_COLUMN): entry for entry in result.entries}
            for row in result.rows:
                found |= {Cell(bounds["table"], row.name, column): entry for column, entry in row.columns.items()}
            if result.more:
                last = next(reversed(found)).row
                known = dataclasses.replace(span, start=last) if reverse else dataclasses.replace(span, end=last + "\0")
            self._note_span(known, found, ops.if_digest(**bounds, digest=result.digest), values)
            self._lists[span, reverse, limit, values] = known
            return known

    def _note_span(self, span: Span, found: dict[Cell, Entry], digest: Condition, has_values: bool = True) -> None:
        for cell in [*found, *(cell for cell in self.cells if cell in span)]:
            self._note(cell, found.get(cell), has_values)
        # A digest stands for the ranges within its own, which would otherwise count again against the limits.
        if any(other.covers(span) for other in self._digests):
            return
        others = {other: condition for other, condition in self._digests.items() if not span.covers(other)}
        if len(others) == MAX_RANGES:
            raise ValueError(f"a function may list {MAX_RANGES} ranges; a whole row counts as one")
        self._digests = others | {span: digest}
