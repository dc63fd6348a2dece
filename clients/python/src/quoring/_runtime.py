"""What the protocol needs of its surroundings: HTTP, time and concurrency.

The protocol is written once, as coroutines. `_asyncio` runs them on an event loop. The coroutines of `_threads` block
and never suspend, so `finish` runs the same code to its end in the caller's thread.
"""

from __future__ import annotations

import functools
import ssl
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

T = TypeVar("T")

CONNECT_SECONDS = 2.0
MAX_RESPONSE_BYTES = 256 << 20
"""Well above the largest page of a list."""
READ_BYTES = 64 << 10

# A lease also ends while this machine is suspended, and only the first of these clocks counts that time.
clock: Callable[[], float] = (
    functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic
)


@dataclass(slots=True)
class Response:
    status: int
    headers: Mapping[str, str]
    body: bytes
    sent: float = 0.0
    """When the attempt began that got this answer."""
    write_key: str | None = None
    """For the answer to a write: its idempotency key, which may be empty."""


class NoAnswer(Exception):
    """An exchange has ended without a whole answer."""

    def __init__(self, why: str, *, is_sent: bool = True, is_lasting: bool = False) -> None:
        super().__init__(why)
        self.is_sent = is_sent
        self.is_lasting = is_lasting


class Interrupted(Exception):
    """`Runtime.unless` has cancelled its work."""


class Stream(Protocol):
    status: int
    headers: Mapping[str, str]

    async def read(self, timeout: float) -> bytes:
        """Returns the next bytes, and none at the end."""

    def close(self) -> None:
        """Ends the stream, and any read of it."""


class Pool(Protocol):
    """The connections to one node."""

    async def exchange(
        self, method: str, target: str, headers: dict[str, str], body: bytes | None, timeout: float
    ) -> Response: ...

    async def open(self, target: str, headers: dict[str, str], timeout: float) -> Stream: ...

    def abort(self) -> None:
        """Makes all exchanges and reads that are under way fail."""

    async def close(self) -> None: ...


class Signal(Protocol):
    async def until(self, predicate: Callable[[], bool], timeout: float) -> bool:
        """Waits until the predicate holds, which is tested after each `notify`, and returns whether it does."""

    def notify(self) -> None: ...


class Runtime(Protocol):
    def pool(self, url: str, tls: ssl.SSLContext | None) -> Pool: ...

    def signal(self) -> Signal: ...

    def mutex(self) -> AbstractAsyncContextManager[None]: ...

    async def sleep(self, seconds: float) -> None: ...

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object]:
        """Begins work in the background, and returns what cancels it. A thread must also end by itself."""

    async def unless(self, work: Awaitable[T], interrupt: Callable[[], Awaitable[object]]) -> T:
        """Returns the result of the work. Where work can be cancelled, the end of `interrupt` cancels it."""

    def on_fork(self, reset: Callable[[], None]) -> None:
        """Has a method called in each forked child, for as long as its object lives."""


def finish(work: Awaitable[T]) -> T:
    """Runs a coroutine that blocks instead of suspending."""
    try:
        work.__await__().send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a coroutine of the blocking client has suspended")


Entered = TypeVar("Entered", bound=AbstractAsyncContextManager[Any])


class Opening(Coroutine[Any, Any, Entered]):
    """The result of a call that may be awaited, run as a task, or used in `async with`."""

    def __init__(self, work: Coroutine[Any, Any, Entered]) -> None:
        self._work = work

    def __await__(self) -> Generator[Any, None, Entered]:
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        return self._work.send(value)

    def throw(self, *error: Any) -> Any:
        return self._work.throw(*error)

    def close(self) -> None:
        self._work.close()

    async def __aenter__(self) -> Entered:
        self._opened = await self._work
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(self, *error: Any) -> None:
        await self._opened.__aexit__(*error)
