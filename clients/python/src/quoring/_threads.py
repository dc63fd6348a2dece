"""The runtime of the blocking client: urllib3 and threads."""

from __future__ import annotations

import contextlib
import http.client
import os
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, TypeVar

import urllib3
from urllib3.connection import HTTPConnection, HTTPSConnection

from ._runtime import CONNECT_SECONDS, MAX_RESPONSE_BYTES, READ_BYTES, NoAnswer, Response, clock, finish

T = TypeVar("T")

MAX_IDLE_CONNECTIONS = 256
_FAILURES = (urllib3.exceptions.HTTPError, http.client.HTTPException, OSError)
_NO_RETRIES = urllib3.Retry(False)

_fork_resets: set[weakref.WeakMethod[Callable[[], None]]] = set()


def _reset_after_fork() -> None:
    for reference in list(_fork_resets):
        if reset := reference():
            reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)


def _shut_down(sock: socket.socket) -> None:
    # The method of a TLS socket would also drop its TLS state, which another thread may be using.
    with contextlib.suppress(OSError):
        socket.socket.shutdown(sock, socket.SHUT_RDWR)


def _cause(error: BaseException) -> BaseException:
    """Returns the error of the socket that urllib3 has wrapped."""
    inner = error.__cause__ or next((part for part in error.args if isinstance(part, BaseException)), None)
    return _cause(inner) if inner else error


def _no_answer(error: BaseException, *, is_sent: bool = True) -> NoAnswer:
    cause = _cause(error)
    is_lasting = isinstance(cause, ssl.SSLError) and not isinstance(cause, ssl.SSLEOFError)
    return NoAnswer(str(cause) or type(cause).__name__, is_sent=is_sent, is_lasting=is_lasting)


class _Connection(HTTPConnection):
    """A connection that opens within a time of its own, and that another thread can break."""

    opened: socket.socket

    def __init__(self, *args: Any, on_open: Callable[[socket.socket], None], **options: Any) -> None:
        super().__init__(*args, **options)
        self._on_open = on_open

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
        self.opened = self.sock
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
        self._pid = os.getpid()
        self._reading = threading.Lock()

    async def read(self, timeout: float) -> bytes:
        if os.getpid() != self._pid:
            raise NoAnswer("the stream belongs to the parent of this process")
        with self._reading:
            try:
                self._socket.settimeout(timeout)
                return self._response.read1(READ_BYTES)
            except _FAILURES as error:
                raise _no_answer(error) from error

    def close(self) -> None:
        if os.getpid() != self._pid:
            return
        _shut_down(self._socket)
        # A read that is under way ends now, and its caller then closes the stream again.
        if self._reading.acquire(blocking=False):
            self._response.close()
            self._response.release_conn()
            self._reading.release()


class _Pool:
    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        self._sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        self._guard = threading.Lock()
        parts = urllib3.util.parse_url(url)
        options: dict[str, Any] = {"maxsize": MAX_IDLE_CONNECTIONS, "on_open": self._note}
        self._pool: urllib3.HTTPConnectionPool
        if parts.scheme == "https":
            self._pool = urllib3.HTTPSConnectionPool(parts.host or "", parts.port, ssl_context=tls, **options)
            self._pool.ConnectionCls = _SecureConnection
        else:
            self._pool = urllib3.HTTPConnectionPool(parts.host or "", parts.port, **options)
            self._pool.ConnectionCls = _Connection

    def _note(self, sock: socket.socket) -> None:
        with self._guard:
            self._sockets.add(sock)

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
            timeout=float(timeout),
            preload_content=False,
            decode_content=False,
        )

    async def exchange(
        self, method: str, target: str, headers: dict[str, str], body: bytes | None, timeout: float
    ) -> Response:
        deadline = clock() + timeout
        try:
            response = self._begin(method, target, headers, body, timeout)
            length = response.length_remaining
            if length is not None and length <= READ_BYTES:
                return Response(response.status, response.headers, response.read())
            # A timeout of urllib3 limits each read, and not their sum.
            with contextlib.closing(response):
                received = bytearray()
                while piece := response.read1(1 << 20):
                    received += piece
                    if len(received) > MAX_RESPONSE_BYTES:
                        raise NoAnswer("the answer is endless", is_lasting=True)
                    if clock() > deadline:
                        raise NoAnswer("timed out")
                return Response(response.status, response.headers, bytes(received))
        except _FAILURES as error:
            raise _no_answer(error) from error

    async def open(self, target: str, headers: dict[str, str], timeout: float) -> _Stream:
        try:
            return _Stream(self._begin("GET", target, headers, None, timeout))
        except _FAILURES as error:
            raise _no_answer(error) from error

    def abort(self) -> None:
        with self._guard:
            for sock in self._sockets:
                _shut_down(sock)

    async def close(self) -> None:
        self.abort()
        self._pool.close()


class _Signal:
    def __init__(self) -> None:
        self._condition = threading.Condition()

    async def until(self, predicate: Callable[[], bool], timeout: float) -> bool:
        with self._condition:
            return self._condition.wait_for(predicate, timeout if timeout < threading.TIMEOUT_MAX else None)

    def notify(self) -> None:
        with self._condition:
            self._condition.notify_all()


class _Mutex:
    def __init__(self) -> None:
        self._lock, self._pid = threading.Lock(), os.getpid()

    async def __aenter__(self) -> None:
        # The thread that holds the lock does not come along into a forked child.
        if self._pid != os.getpid():
            self._lock, self._pid = threading.Lock(), os.getpid()
        self._lock.acquire()

    async def __aexit__(self, *error: object) -> None:
        self._lock.release()


class Threads:
    def pool(self, url: str, tls: ssl.SSLContext | None) -> _Pool:
        return _Pool(url, tls)

    def signal(self) -> _Signal:
        return _Signal()

    def mutex(self) -> _Mutex:
        return _Mutex()

    async def sleep(self, seconds: float) -> None:
        time.sleep(max(seconds, 0))

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object]:
        threading.Thread(target=lambda: finish(work()), name=f"quoring {name}", daemon=True).start()
        return lambda: None

    async def unless(self, work: Awaitable[T], interrupt: Callable[[], Awaitable[object]]) -> T:
        return await work

    def on_fork(self, reset: Callable[[], None]) -> None:
        _fork_resets.add(weakref.WeakMethod(reset, _fork_resets.discard))
