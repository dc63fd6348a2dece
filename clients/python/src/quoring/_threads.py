"""The runtime of the blocking client: urllib3 and threads."""

from __future__ import annotations

import contextlib
import http.client
import io
import queue
import socket
import ssl
import sys
import threading
import time
import traceback
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextvars import ContextVar
from typing import Any, TypeVar, cast

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection

from . import _uwsgi
from ._lookup import Lookup
from ._process import pass_on_interruption, process, start_thread
from ._runtime import (
    CONNECT_SECONDS,
    MAX_RESPONSE_BYTES,
    READ_BYTES,
    Home,
    NoAnswer,
    Response,
    clock,
    finish,
    not_begun,
)

T = TypeVar("T")

MAX_IDLE_CONNECTIONS = 256
SLACK_SECONDS = 0.01
"""A read may end this late, which saves most reads a system call."""
_FAILURES = (urllib3.exceptions.HTTPError, http.client.HTTPException, OSError)
_NO_RETRIES = urllib3.Retry(False)
_job: ContextVar[tuple[threading.Thread]] = ContextVar("quoring job")


def _shut_down(sock: socket.socket) -> None:
    # The method of a TLS socket would also drop its TLS state, which another thread may be using.
    with contextlib.suppress(OSError):
        socket.socket.shutdown(sock, socket.SHUT_RDWR)


def _cause(error: BaseException) -> BaseException:
    """Returns the error of the socket that urllib3 has wrapped, and raises an error of the application."""
    # The wrapper has the traceback of what it wraps.
    if not isinstance(error, urllib3.exceptions.HTTPError):
        pass_on_interruption(error)
    # No socket words its timeout like this. `gevent.Timeout` throws such an error without a handler.
    if isinstance(error, TimeoutError) and error.errno is None and not str(error).endswith("timed out"):
        raise error from None
    inner = error.__cause__ or next((part for part in error.args if isinstance(part, BaseException)), None)
    return _cause(inner) if inner else error


def _no_answer(error: BaseException, *, is_sent: bool = True) -> NoAnswer:
    cause = _cause(error)
    is_lasting = isinstance(cause, ssl.SSLError) and not isinstance(cause, ssl.SSLEOFError)
    return NoAnswer(str(cause) or type(cause).__name__, is_sent=is_sent, is_lasting=is_lasting)


class _Reader(io.RawIOBase):
    """Reads an answer by a deadline. A socket's timeout limits each read, and not their sum."""

    def __init__(self, sock: socket.socket) -> None:
        self.deadline = clock() + (sock.gettimeout() or 0)
        self._socket = sock
        self._raw = sock.makefile("rb", 0)

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        if (left := self.deadline - clock()) <= 0:
            raise TimeoutError("timed out")
        if abs(left - (self._socket.gettimeout() or 0)) > SLACK_SECONDS:
            self._socket.settimeout(left)
        return self._raw.readinto(buffer)

    def close(self) -> None:
        self._raw.close()
        super().close()


class _Connection(HTTPConnection):
    """A connection that opens within a time of its own, and that another thread can break."""

    opened: socket.socket

    def __init__(self, *args: Any, lookup: Lookup, on_open: Callable[[socket.socket], None], **options: Any) -> None:
        super().__init__(*args, **options)
        self._lookup = lookup
        self._on_open = on_open

    def response_class(self, sock: socket.socket, *args: Any, **options: Any) -> Any:  # type: ignore[override]
        self.reader = _Reader(sock)
        return http.client.HTTPResponse(cast(socket.socket, self.reader), *args, **options)

    def getresponse(self) -> urllib3.HTTPResponse:  # type: ignore[override]
        """urllib3's method imports a module each time, which fails in a finalizer while the interpreter exits."""
        self.sock.settimeout(self.timeout)
        answer = http.client.HTTPConnection.getresponse(self)
        headers = urllib3.HTTPHeaderDict(answer.msg.items())
        return urllib3.HTTPResponse(
            answer, headers, answer.status, preload_content=False, decode_content=False, original_response=answer
        )

    def _new_conn(self) -> socket.socket:
        assert isinstance(self.timeout, float)
        deadline, found, done = clock() + self.timeout, self._lookup.begin(), threading.Event()
        found.add_done_callback(lambda _: done.set())
        if not done.wait(self.timeout):
            raise TimeoutError("the lookup of its name has timed out")
        addresses, failure = found.result(), NoAnswer("its name has no address", is_sent=False)
        for tried, (family, kind, protocol, _, address) in enumerate(addresses):
            try:
                with contextlib.ExitStack() as undo:
                    sock = undo.enter_context(process().own(socket.socket(family, kind, protocol)))
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    sock.settimeout(max((deadline - clock()) / (len(addresses) - tried), SLACK_SECONDS))
                    sock.connect(address)
                    sock.settimeout(max(deadline - clock(), SLACK_SECONDS))
                    undo.pop_all()
                    return sock
            except OSError as error:
                failure = _no_answer(error, is_sent=False)
        self._lookup.forget()
        raise failure

    def connect(self) -> None:
        timeout = self.timeout
        assert isinstance(timeout, float)
        self.timeout = min(timeout, CONNECT_SECONDS)
        try:
            super().connect()
        except _FAILURES as error:
            raise _no_answer(error, is_sent=False) from error
        finally:
            self.timeout = timeout
        self.opened = process().own(self.sock)
        self.opened.settimeout(timeout)
        self._on_open(self.opened)


class _SecureConnection(_Connection, HTTPSConnection):
    pass


class _Stream:
    def __init__(self, response: urllib3.BaseHTTPResponse) -> None:
        self.status = response.status
        self.headers: Mapping[str, str] = response.headers
        self._response = response
        assert isinstance(response.connection, _Connection)
        self._socket = response.connection.opened
        self._reader = response.connection.reader
        self._process = process()
        self._reading = threading.Lock()

    async def read(self, timeout: float) -> bytes:
        if process() is not self._process:
            raise NoAnswer("the stream belongs to the parent of this process")
        with self._reading:
            try:
                self._reader.deadline = clock() + timeout
                return self._response.read1(READ_BYTES)
            except _FAILURES as error:
                raise _no_answer(error) from error

    def close(self) -> None:
        if process() is not self._process:
            return
        _shut_down(self._socket)
        # A read that is under way ends now, and its caller then closes the stream again.
        if self._reading.acquire(blocking=False):
            self._response.close()
            self._response.release_conn()
            self._reading.release()


class _Idle:
    """The idle connections of a pool. A signal's handler or a forked child may find the lock of a `Queue` held."""

    def __init__(self) -> None:
        self._connections: deque[_Connection] = deque()

    def get(self, block: bool, timeout: float | None = None) -> _Connection:
        try:
            return self._connections.pop()
        except IndexError:
            raise queue.Empty from None

    def put(self, connection: _Connection | None, block: bool) -> None:
        if connection and len(self._connections) < MAX_IDLE_CONNECTIONS:
            self._connections.append(connection)
        elif connection:
            connection.close()

    def __del__(self) -> None:
        for connection in self._connections:
            connection.close()


class _Pool:
    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        sockets: weakref.WeakKeyDictionary[socket.socket, None] = weakref.WeakKeyDictionary()
        self._sockets = sockets
        parts = urllib3.util.parse_url(url)
        options: dict[str, Any] = {"lookup": Lookup(parts.host or "", parts.port), "on_open": sockets.setdefault}
        self._pool: urllib3.HTTPConnectionPool
        if parts.scheme == "https":
            self._pool = urllib3.HTTPSConnectionPool(parts.host or "", parts.port, ssl_context=tls, **options)
            self._pool.ConnectionCls = _SecureConnection
        else:
            self._pool = urllib3.HTTPConnectionPool(parts.host or "", parts.port, **options)
            self._pool.ConnectionCls = _Connection
        self._pool.pool = _Idle()  # type: ignore[assignment]

    def _begin(
        self, method: str, target: str, headers: dict[str, str], body: bytes | None, timeout: float
    ) -> urllib3.BaseHTTPResponse:
        return self._pool.urlopen(
            method,
            target,
            body,
            headers,
            retries=_NO_RETRIES,
            redirect=False,
            assert_same_host=False,
            timeout=urllib3.Timeout(total=float(timeout)),
            preload_content=False,
            decode_content=False,
        )

    async def exchange(
        self, method: str, target: str, headers: dict[str, str], body: bytes | None, timeout: float
    ) -> Response:
        try:
            response = self._begin(method, target, headers, body, timeout)
            length = response.length_remaining
            if length is not None and length <= READ_BYTES:
                return Response(response.status, response.headers, response.read())
            with contextlib.closing(response):
                received = bytearray()
                while piece := response.read1(1 << 20):
                    received += piece
                    if len(received) > MAX_RESPONSE_BYTES:
                        raise NoAnswer("the answer is endless", is_lasting=True)
                return Response(response.status, response.headers, bytes(received))
        except _FAILURES as error:
            raise _no_answer(error) from error

    async def open(self, target: str, headers: dict[str, str], timeout: float) -> _Stream:
        try:
            return _Stream(self._begin("GET", target, headers, None, timeout))
        except _FAILURES as error:
            raise _no_answer(error) from error

    def abort(self) -> None:
        for reference in self._sockets.keyrefs():
            if sock := reference():
                _shut_down(sock)

    async def close(self, timeout: float) -> None:
        self.abort()
        self._pool.close()


class _Signal:
    def __init__(self) -> None:
        self._condition = threading.Condition()

    async def until(self, predicate: Callable[[], bool], timeout: float) -> bool:
        _uwsgi.note_threads()
        with self._condition:
            return self._condition.wait_for(predicate, timeout if timeout < threading.TIMEOUT_MAX else None)

    def notify(self) -> None:
        _uwsgi.note_threads()
        with self._condition:
            self._condition.notify_all()


class Threads:
    def pool(self, url: str, tls: ssl.SSLContext | None) -> _Pool:
        return _Pool(url, tls)

    def signal(self) -> _Signal:
        return _Signal()

    def home(self, last: Home, is_call: bool) -> Home:
        return last if process() is last[0] else (process(), None)

    def caller(self) -> object:
        """Each job of a pool is a caller of its own, which its frame or its context tells from the thread's others.

        For example, FastAPI enters a `with` block in one job and leaves it in another. The first job's thread meanwhile
        serves the next request, which may well wait for the same lock.
        """
        if (thread := threading.current_thread()) is threading.main_thread():
            return thread
        for frame, _ in traceback.walk_stack(sys._getframe(1)):
            if frame.f_globals.get("__name__") == "concurrent.futures.thread":
                return frame
        if thread not in _job.get(()):
            _job.set((thread,))
        return _job.get()

    async def sleep(self, seconds: float) -> None:
        time.sleep(max(seconds, 0))

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object]:
        return (lambda: None) if start_thread(name, lambda: finish(work())) else not_begun

    async def unless(self, work: Awaitable[T], interrupt: Callable[[], Awaitable[object]]) -> T:
        return await work
