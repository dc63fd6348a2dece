"""What `with` does to an object that is entered more than once."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any, Self, TypeVar

from ._process import process

Entered = TypeVar("Entered", bound=AbstractAsyncContextManager[Any])


class Shared:
    """An object that ends with the last of its `with` blocks, so that no block goes on without it."""

    _blocks = 0
    _is_spent = False

    async def _begin_block(self) -> None:
        """Waits until the object is of use, and raises if it has ended."""
        raise NotImplementedError

    async def _end(self) -> None:
        raise NotImplementedError

    async def __aenter__(self) -> Self:
        with process().guard:
            self._blocks += 1
        try:
            # Another thread may have left the last block, and not have ended the object yet.
            if self._is_spent:
                await self._end()
            await self._begin_block()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        with process().guard:
            self._blocks -= 1
            self._is_spent |= self._blocks <= 0
        if self._is_spent:
            await self._end()


class Opening(Coroutine[Any, Any, Entered]):
    """The result of a call that may be awaited or run as a task. Each `async with` makes the call anew."""

    def __init__(self, call: Callable[[], Coroutine[Any, Any, Entered]], caller: Callable[[], object]) -> None:
        self._call = call
        self._caller = caller
        self._work = call()
        self._is_used = False
        self._opened: list[tuple[object, Entered]] = []

    def _take(self) -> Coroutine[Any, Any, Entered]:
        was_used, self._is_used = self._is_used, True
        return self._call() if was_used else self._work

    def __await__(self) -> Generator[Any, None, Entered]:
        return self._take().__await__()

    def send(self, value: Any) -> Any:
        self._is_used = True
        return self._work.send(value)

    def throw(self, *error: Any) -> Any:
        return self._work.throw(*error)

    def close(self) -> None:
        self._work.close()

    async def __aenter__(self) -> Entered:
        opened = await self._take()
        await opened.__aenter__()
        self._opened.append((self._caller(), opened))
        return opened

    async def __aexit__(self, *error: Any) -> None:
        # Another task may end a block, as with the fixture of a test.
        caller = self._caller()
        own = max((index for index, (task, _) in enumerate(self._opened) if task is caller), default=0)
        await self._opened.pop(own)[1].__aexit__(*error)
