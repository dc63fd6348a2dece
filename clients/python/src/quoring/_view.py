"""What all calls about data share: the connection, the consistency of reads, and the session."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from typing import TypeVar

from . import _checks, _paging
from ._connection import Connection, Query, Request, parse
from ._failures import Failure, Remedy
from ._gate import Ticket
from ._runtime import Response, clock
from ._values import Members

T = TypeVar("T")

PAGE_ITEMS = 1_000


@dataclass(eq=False)
class Session:
    token: str


class View:
    _connection: Connection
    _max_value: int
    _freshness: dict[str, str]
    """The parameters that ask for the consistency of reads."""
    _session: Session | None

    async def _send(self, request: Request, timeout: float | None = None) -> Response:
        """Returns a successful answer, or raises a `Failure`."""
        session = self._session
        if session is None:
            return await self._connection.send(request, timeout)
        # Each token follows from the one before, so the requests of a session run one at a time.
        connection, timeout = self._connection, timeout or self._connection.timeout
        turn, ticket = connection.turn_of(session), Ticket(clock())
        try:
            if not turn.try_enter(ticket) and await turn.wait_while_served(ticket, timeout) is None:
                raise connection.unsent(request)
            request.headers["Quoring-Session"] = session.token
            response = await connection.send(request, timeout)
            session.token, turn.served_at = response.headers.get("Quoring-Session", session.token), clock()
            return response
        except Failure as failure:
            # A 404 or a 412 has shown something, too, behind which no later read may fall.
            if failure.session:
                session.token = failure.session
            if failure.remedy is Remedy.NONE:
                turn.served_at = clock()
            raise
        finally:
            turn.leave(ticket)

    async def _call(self, request: Request) -> Response:
        try:
            return await self._send(request)
        except Failure as failure:
            raise failure.error from None

    async def _find(self, request: Request) -> Response | None:
        """Works as `_call`, and returns `None` if a node says that the thing does not exist."""
        try:
            return await self._send(request)
        except Failure as failure:
            if failure.error.kind == "not-found" and not failure.error.may_have_been_applied:
                return None
            raise failure.error from None

    async def _pages(self, path: str, query: Query) -> AsyncIterator[Members]:
        """Yields the pages of a list, and none of a list that does not exist."""
        # An older node is to ignore `after` instead of refusing it.
        cursor, headers = None, {"Prefer": "handling=lenient"} if query.get("after") else {}
        while response := await self._find(Request("GET", path, {**query, "cursor": cursor}, headers={**headers})):
            page = parse(response)
            yield page
            if not (cursor := page.get("next")):
                return

    async def _limited(
        self, path: str, query: Query, limit: int | None, sift: Callable[[Members], tuple[list[T], int]]
    ) -> AsyncIterator[list[T]]:
        """Yields the items of each page, up to `limit` in all. `sift` returns them, and how many others it skips."""
        left, skipped = None if limit is None else _checks.integer(limit, "limit", 1), 0
        query = {**query, "limit": min(left, PAGE_ITEMS)} if left else {**query}
        async for page in self._pages(path, query):
            items, others = sift(page)
            yield items[:left]
            if left:
                left, skipped = left - len(items), skipped + others
                if left <= 0:
                    return
                # Skipped items could fill any number of small pages, so the pages grow with them.
                query["limit"] = min(left + skipped, PAGE_ITEMS)

    def _following(
        self, path: str, query: Query, limit: int | None, after: str | None, named: Callable[[Members], dict[str, T]]
    ) -> AsyncIterator[list[tuple[str, T]]]:
        """Works as `_limited`, for a route without bounds. `named` returns the items of a page by their names."""
        last = _paging.checked_after(after)

        # An older node begins with the first name.
        def sift(page: Members) -> tuple[list[tuple[str, T]], int]:
            items = named(page)
            wanted = [(name, item) for name, item in items.items() if name > last]
            return wanted, len(items) - len(wanted)

        return self._limited(path, {**query, "after": last or None}, limit, sift)
