"""The runtime of the asynchronous client: aiohttp and tasks."""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from typing import Any, TypeVar

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from yarl import URL

from ._lookup import Lookup
from ._process import pass_on_interruption, process
from ._runtime import CONNECT_SECONDS, MAX_RESPONSE_BYTES, READ_BYTES, Home, Interrupted, NoAnswer, Response, not_begun

T = TypeVar("T")

IDLE_SECONDS = 30.0
"""Less than the default `idle_timeout` of nodes."""
_FAILURES = (aiohttp.ClientError, OSError)


def _no_answer(error: BaseException) -> NoAnswer:
    pass_on_interruption(error)
    is_sent = not isinstance(error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError)
    cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
    why = str(cause) or ("timed out" if isinstance(error, TimeoutError) else type(error).__name__)
    return NoAnswer(why, is_sent=is_sent, is_lasting=isinstance(error, aiohttp.ClientSSLError))


async def _send_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Keeps aiohttp from repeating a `PUT` by itself. A refused repeat would hide that the first one was sent."""
    try:
        return await send(request)
    except aiohttp.ClientError as error:
        raise _no_answer(error) from error


class _Stream:
    def __init__(self, pool: _Pool, response: aiohttp.ClientResponse) -> None:
        self.status = response.status
        self.headers: Mapping[str, str] = response.headers
        self._pool = pool
        self._response = response
        self._process = process()

    async def read(self, timeout: float) -> bytes:
        return await self._pool.within(timeout, self._response.content.read, READ_BYTES)

    def close(self) -> None:
        if process() is self._process:
            self._response.close()


class _Resolver(AbstractResolver):
    """The loop's own resolver needs its executor, which may be busy, and takes no work while the interpreter exits."""

    def __init__(self, url: URL) -> None:
        self._lookup = Lookup(url.raw_host or "", url.port)

    async def resolve(self, host: str, port: int = 0, family: int = socket.AF_INET) -> list[ResolveResult]:
        found, flags = await asyncio.wrap_future(self._lookup.begin()), socket.AI_NUMERICHOST | socket.AI_NUMERICSERV
        return [
            ResolveResult(hostname=host, host=address[0], port=port, family=kind, proto=protocol, flags=flags)
            for kind, _, protocol, _, address in found
        ]

    async def close(self) -> None:
        self._lookup.forget()


class _Deadlines:
    """Timeouts that share one timer. A timer for each would cost a twentieth of a request, and nearly none fires."""

    def __init__(self) -> None:
        self.pending: dict[asyncio.Timeout, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf

    def add(self, timeout: asyncio.Timeout, deadline: float) -> None:
        self.pending[timeout] = deadline
        if deadline < self._due:
            self._set_timer(deadline)

    def expire(self, until: float) -> None:
        for timeout, deadline in self.pending.items():
            if deadline <= until and timeout.when() is None:
                timeout.reschedule(0)
        self._set_timer(min((deadline for deadline in self.pending.values() if deadline > until), default=math.inf))

    def _set_timer(self, due: float) -> None:
        if self._timer:
            self._timer.cancel()
        self._due = due
        self._timer = asyncio.get_running_loop().call_at(due, self._fire) if due < math.inf else None

    def _fire(self) -> None:
        self.expire(max(self._due, asyncio.get_running_loop().time()))


class _Pool:
    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        self._url = URL(url, encoded=True)
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._deadlines = _Deadlines()

    def __del__(self) -> None:
        # A forked child must cut the parent's sockets before aiohttp's finalizers reach them.
        process()

    def _begin(
        self, method: str, target: str, headers: dict[str, str], body: bytes | None
    ) -> Awaitable[aiohttp.ClientResponse]:
        # A session needs a running loop, which a client may lack when it is made.
        self._session = self._session or aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(
                ssl=self._tls or True,
                limit=0,
                keepalive_timeout=IDLE_SECONDS,
                resolver=_Resolver(self._url),
                socket_factory=lambda address: process().own(socket.socket(*address[:3])),
            ),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(sock_connect=CONNECT_SECONDS),
            skip_auto_headers=["Accept", "Accept-Encoding", "Content-Type", "User-Agent"],
            auto_decompress=False,
        )
        path, _, query = target.partition("?")
        url = URL.build(
            scheme=self._url.scheme, authority=self._url.raw_authority, path=path, query_string=query, encoded=True
        )
        data: bytes | AsyncIterator[bytes] | None = body
        if body is not None and len(body) > READ_BYTES:
            # aiohttp warns of a large body in one piece, which would hold up the loop.
            headers, data = {**headers, "Content-Length": str(len(body))}, _pieces(body)
        once = () if method == "GET" else (_send_once,)
        return self._session.request(method, url, headers=headers, data=data, allow_redirects=False, middlewares=once)

    async def within(self, seconds: float, work: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        self._loop = loop = self._loop or asyncio.get_running_loop()
        deadline, timeout = loop.time() + seconds, asyncio.Timeout(None)
        deadlines = self._deadlines
        try:
            async with timeout:
                deadlines.add(timeout, deadline)
                return await work(*arguments)
        except _FAILURES as error:
            raise _no_answer(error) from error
        finally:
            deadlines.pending.pop(timeout, None)

    async def _exchange(self, method: str, target: str, headers: dict[str, str], body: bytes | None) -> Response:
        response = await self._begin(method, target, headers, body)
        try:
            pieces, size = [], 0
            while not response.content.at_eof() and (piece := await response.content.readany()):
                pieces.append(piece)
                size += len(piece)
                if size > MAX_RESPONSE_BYTES:
                    raise NoAnswer("the answer is endless", is_lasting=True)
        except BaseException:
            response.close()
            raise
        response.release()
        return Response(response.status, response.headers, b"".join(pieces))

    def exchange(
        self, method: str, target: str, headers: dict[str, str], body: bytes | None, timeout: float
    ) -> Coroutine[Any, Any, Response]:
        return self.within(timeout, self._exchange, method, target, headers, body)

    async def open(self, target: str, headers: dict[str, str], timeout: float) -> _Stream:
        return _Stream(self, await self.within(timeout, self._begin, "GET", target, headers, None))

    def abort(self) -> None:
        self._deadlines.expire(math.inf)

    async def close(self, timeout: float) -> None:
        self.abort()
        if self._session:
            # A connection to a frozen node may never finish its writes.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self._session.close()


async def _pieces(body: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(body), READ_BYTES):
        yield body[start : start + READ_BYTES]


class _Signal:
    def __init__(self) -> None:
        self._event = asyncio.Event()

    async def until(self, predicate: Callable[[], bool], timeout: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if math.isinf(timeout) else timeout):
                while not predicate():
                    await self._event.wait()
        return predicate()

    def notify(self) -> None:
        self._event.set()
        self._event = asyncio.Event()


class Tasks:
    def __init__(self) -> None:
        # The loop holds only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()

    def pool(self, url: str, tls: ssl.SSLContext | None) -> _Pool:
        return _Pool(url, tls)

    def signal(self) -> _Signal:
        return _Signal()

    def home(self, last: Home, is_call: bool) -> Home:
        loop, own = asyncio._get_running_loop(), last[1]
        if process() is not last[0]:
            return process(), loop
        if loop is own:
            return last
        if not isinstance(own, asyncio.AbstractEventLoop) or own.is_closed():
            return last[0], loop
        # Any thread may look at a mirror or a lease that the client's own loop keeps current.
        if loop and (is_call or not own.is_running()):
            raise RuntimeError("an AsyncClient belongs to one event loop; make a client for each loop")
        return last

    def caller(self) -> object:
        return asyncio._get_running_loop() and asyncio.current_task()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object]:
        if not (loop := asyncio._get_running_loop()):
            return not_begun
        task = loop.create_task(work(), name=f"quoring {name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel

    async def unless(self, work: Awaitable[T], interrupt: Callable[[], Awaitable[object]]) -> T:
        async def expire(timeout: asyncio.Timeout) -> None:
            await interrupt()
            timeout.reschedule(0)

        timeout = asyncio.timeout(None)
        try:
            async with timeout:
                cancel = self.spawn("interrupt", lambda: expire(timeout))
                try:
                    return await work
                finally:
                    cancel()
        except TimeoutError:
            if timeout.expired():
                raise Interrupted from None
            raise
