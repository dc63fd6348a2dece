"""What the protocol needs of its surroundings: HTTP, time and concurrency.

The protocol is written once, as coroutines. `_asyncio` runs them on an event loop. The coroutines of `_threads` block
and never suspend, so `finish` runs the same code to its end in the caller's thread.
"""

from __future__ import annotations

import functools
import ssl
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from ._process import Process
from .errors import QuoringError

T = TypeVar("T")
Home = tuple[Process, object]
"""A process, and the event loop in it, if there is one."""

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
    doubt: Callable[[QuoringError], QuoringError] | None = None
    """For the answer to a write: turns an error into that of a write in doubt."""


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

    async def close(self, timeout: float) -> None: ...


class Signal(Protocol):
    async def until(self, predicate: Callable[[], bool], timeout: float) -> bool:
        """Waits until the predicate holds, which is tested after each `notify`, and returns whether it does."""

    def notify(self) -> None: ...


class Runtime(Protocol):
    def pool(self, url: str, tls: ssl.SSLContext | None) -> Pool: ...

    def signal(self) -> Signal: ...

    def home(self, last: Home, is_call: bool) -> Home:
        """Returns where a client lives now. That is the object `last` unless its work in the background is gone."""

    def caller(self) -> object:
        """Returns the present thread or task."""

    async def sleep(self, seconds: float) -> None: ...

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], object]:
        """Begins work in the background, and returns what cancels it, or `not_begun`. A thread ends by itself."""

    async def unless(self, work: Awaitable[T], interrupt: Callable[[], Awaitable[object]]) -> T:
        """Returns the result of the work. Where work can be cancelled, the end of `interrupt` cancels it."""


def not_begun() -> None:
    """Stands for work that has got no thread or event loop, as while the interpreter exits."""


def finish(work: Awaitable[T]) -> T:
    """Runs a coroutine that blocks instead of suspending."""
    try:
        work.__await__().send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a coroutine of the blocking client has suspended")
