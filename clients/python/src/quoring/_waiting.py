"""Long polls of a cell or a lock."""

from __future__ import annotations

from ._connection import Connection, Request, is_passing
from ._failures import FIRST_PAUSE_SECONDS
from ._runtime import Response, clock
from .errors import QuoringError


async def until_changed(connection: Connection, path: str, known: int, timeout: float) -> Response | None:
    """Reads a resource as soon as its entity tag is not the known one, where 0 stands for its absence.

    Returns `None` if the resource is gone, and raises `TimeoutError` if nothing has changed in time.
    """
    until = clock() + timeout
    request = Request("GET", path, headers={"If-None-Match": f'"{known}"'} if known else {}, waits_until=until)
    request.waits_since = clock()
    while True:
        began = clock()
        try:
            response = await connection.endure(request)
            if response.status != 304:
                return response
        except QuoringError as error:
            if is_passing(error) and connection.has_answered:
                raise TimeoutError(f"no node has told of a change within {timeout:g} s") from error
            if error.kind != "not-found":
                raise
            if known:
                return None
        if clock() >= until:
            raise TimeoutError(f"nothing has changed within {timeout:g} s")
        # A node that stops answers at once, so requests keep a distance.
        await connection.runtime.sleep(began + FIRST_PAUSE_SECONDS - clock())
