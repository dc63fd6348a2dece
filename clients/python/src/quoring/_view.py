"""What all calls about data share: the connection, the consistency of reads, and the session."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass

from ._connection import Connection, Query, Request, parse
from ._failures import Failure
from ._runtime import Response
from ._values import Members


@dataclass(slots=True)
class Session:
    token: str
    turn: AbstractAsyncContextManager[None]
    """Each token follows from the one before, so the requests of a session run one at a time."""


class View:
    _connection: Connection
    _max_value: int
    _freshness: dict[str, str]
    """The parameters that ask for the consistency of reads."""
    _session: Session | None

    async def _send(self, request: Request) -> Response:
        """Returns a successful answer, or raises a `Failure`."""
        session = self._session
        if session is None:
            return await self._connection.send(request)
        async with session.turn:
            request.headers["Quoring-Session"] = session.token
            try:
                response = await self._connection.send(request)
            except Failure as failure:
                # A 404 or a 412 has shown something, too, behind which no later read may fall.
                session.token = failure.session or session.token
                raise
            session.token = response.headers.get("Quoring-Session", session.token)
            return response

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
        cursor = None
        while response := await self._find(Request("GET", path, {**query, "cursor": cursor})):
            page = parse(response)
            yield page
            if not (cursor := page.get("next")):
                return
