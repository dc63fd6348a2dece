"""The blocking client. Each of its calls runs the coroutine of the same name on the runtime of `_threads`."""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

from . import _uwsgi
from ._campaign import Stop
from ._client import AsyncClient
from ._credentials import File
from ._lease import AsyncLease
from ._lock import AsyncLock
from ._mirror import AsyncMirror, Copy, Follower
from ._registration import AsyncRegistration
from ._runtime import Runtime, finish
from ._threads import Threads
from ._tx import AsyncTransaction
from ._values import Duration, Event
from ._watch import AsyncWatch

Inner = TypeVar("Inner", covariant=True)
P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


class _Facade(Generic[Inner]):
    _inner: Inner

    def __init__(self, inner: Inner) -> None:
        self._inner = inner


def _converted(
    method: Callable[Concatenate[Inner, P], T], convert: Callable[[T], U]
) -> Callable[Concatenate[_Facade[Inner], P], U]:
    def call(self: _Facade[Inner], /, *args: P.args, **options: P.kwargs) -> U:
        try:
            return convert(method(self._inner, *args, **options))
        finally:
            _uwsgi.let_threads_rest()

    return functools.update_wrapper(call, method, assigned=("__name__", "__doc__"))


def _blocking(method: Callable[Concatenate[Inner, P], Awaitable[T]]) -> Callable[Concatenate[_Facade[Inner], P], T]:
    return _converted(method, finish)


def _buffering(method: Callable[Concatenate[Inner, P], None]) -> Callable[Concatenate[_Facade[Inner], P], None]:
    return _converted(method, lambda _: None)


def _opening(
    method: Callable[Concatenate[Inner, P], Awaitable[T]], wrap: Callable[[T], U]
) -> Callable[Concatenate[_Facade[Inner], P], U]:
    return _converted(method, lambda opening: wrap(finish(opening)))


def _items(items: AsyncIterator[T]) -> Iterator[T]:
    while True:
        try:
            item = finish(anext(items))
        except StopAsyncIteration:
            return
        yield item


def _iterating(
    method: Callable[Concatenate[Inner, P], AsyncIterator[T]],
) -> Callable[Concatenate[_Facade[Inner], P], Iterator[T]]:
    return _converted(method, _items)


class _Entered(_Facade[Inner]):
    def __enter__(self) -> Self:
        inner: Any = self._inner
        finish(inner.__aenter__())
        return self

    def __exit__(self, *error: object) -> None:
        inner: Any = self._inner
        finish(inner.__aexit__(*error))
        _uwsgi.let_threads_rest()


class Transaction(_Facade[AsyncTransaction]):
    __doc__ = AsyncTransaction.__doc__

    get = _blocking(AsyncTransaction.get)
    get_many = _blocking(AsyncTransaction.get_many)
    row = _blocking(AsyncTransaction.row)
    list = _blocking(AsyncTransaction.list)
    keys = _blocking(AsyncTransaction.keys)
    rows = _blocking(AsyncTransaction.rows)
    put = _buffering(AsyncTransaction.put)
    delete = _buffering(AsyncTransaction.delete)
    delete_row = _buffering(AsyncTransaction.delete_row)
    touch = _buffering(AsyncTransaction.touch)
    add = _buffering(AsyncTransaction.add)
    append = _buffering(AsyncTransaction.append)
    merge = _buffering(AsyncTransaction.merge)


class _Stopped(Exception):
    """Carries a `StopIteration`, which a coroutine would turn into a `RuntimeError`."""


def _transact(inner: AsyncClient | AsyncLock, function: Callable[[Transaction], T], timeout: Duration | None) -> T:
    async def run(tx: AsyncTransaction) -> T:
        try:
            result = function(Transaction(tx))
        except StopIteration as stop:
            raise _Stopped(stop) from None
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("transact needs a blocking function; a coroutine needs AsyncClient")
        if inspect.isasyncgen(result) or (inspect.isgenerator(result) and result.gi_code.co_name != "<genexpr>"):
            raise TypeError("a generator would run only after its transaction has ended; return a list")
        return result

    try:
        return finish(inner.transact(run, timeout=timeout))
    except _Stopped as stopped:
        raise stopped.args[0] from None
    finally:
        _uwsgi.let_threads_rest()


class Watch(_Entered[AsyncWatch]):
    __doc__ = AsyncWatch.__doc__

    close = _blocking(AsyncWatch.close)

    @property
    def position(self) -> str | None:
        """The last position that was passed, for `after`. Resuming there may repeat events, and loses none."""
        return self._inner.position

    @property
    def is_synced(self) -> bool:
        """Whether the watch has a connection that has caught up."""
        return self._inner.is_synced

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        try:
            return finish(anext(self._inner))
        except StopAsyncIteration:
            raise StopIteration from None


class Mirror(_Entered[AsyncMirror], Copy):
    """A mapping from keys to `Entry` that follows the store. `with` waits for its first copy."""

    wait_ready = _blocking(AsyncMirror.wait_ready)
    changes = _iterating(AsyncMirror.changes)
    close = _blocking(AsyncMirror.close)

    def _follower(self) -> Follower:
        follower = self._inner._follower()
        if follower.is_inherited and not follower.has_copy:
            finish(follower.catch_up())
        return follower


class Lease(_Entered[AsyncLease]):
    __doc__ = AsyncLease.__doc__

    wait_lost = _blocking(AsyncLease.wait_lost)
    revoke = _blocking(AsyncLease.revoke)

    @property
    def id(self) -> str:
        """What the argument `lease` of a write takes."""
        return self._inner.id

    @property
    def lost(self) -> bool:
        """Whether the lease has ended, or has ever been without a renewal for so long that it might have."""
        return self._inner.lost


class Registration(_Entered[AsyncRegistration]):
    __doc__ = AsyncRegistration.__doc__

    close = _blocking(AsyncRegistration.close)

    @property
    def registered(self) -> bool:
        """Whether the cell is known to be there, with this value."""
        return self._inner.registered


class Lock(_Entered[AsyncLock]):
    __doc__ = AsyncLock.__doc__

    wait_lost = _blocking(AsyncLock.wait_lost)
    txn = _blocking(AsyncLock.txn)
    release = _blocking(AsyncLock.release)

    def __init__(self, inner: AsyncLock) -> None:
        super().__init__(inner)
        self.name = inner.name

    def transact(self, function: Callable[[Transaction], T], *, timeout: Duration | None = None) -> T:
        return _transact(self._inner, function, timeout)

    transact.__doc__ = AsyncLock.transact.__doc__

    @property
    def token(self) -> int:
        """The fencing token, which is greater than that of every earlier holder."""
        return self._inner.token

    @property
    def lease(self) -> str:
        """The id of the lock's lease, which may own cells as well."""
        return self._inner.lease

    @property
    def lost(self) -> bool:
        """Whether the lock is not held any more, or might not be. A loss is final."""
        return self._inner.lost


class _ThreadedClient(AsyncClient):
    def _runtime(self) -> Runtime:
        return Threads()


def _view(inner: AsyncClient) -> Client:
    view = Client.__new__(Client)
    view._inner = inner
    return view


class Client(_Entered[AsyncClient]):
    __doc__ = AsyncClient.__doc__

    def __init__(
        self,
        servers: str | Iterable[str] | None = None,
        *,
        token: str | Callable[[], str] | None = None,
        token_file: File | None = None,
        ca: File | None = None,
        cert: File | None = None,
        key: File | None = None,
        timeout: Duration = 15,
        heartbeat: Duration = 2,
        discover: bool = False,
        straight_to_leaders: bool = False,
        zone: str | None = None,
        max_value: int = 8 << 20,
        max_connections: int = 64,
    ) -> None:
        self._inner = _ThreadedClient(
            servers,
            token=token,
            token_file=token_file,
            ca=ca,
            cert=cert,
            key=key,
            timeout=timeout,
            heartbeat=heartbeat,
            discover=discover,
            straight_to_leaders=straight_to_leaders,
            zone=zone,
            max_value=max_value,
            max_connections=max_connections,
        )

    close = _blocking(AsyncClient.close)
    nodes = _blocking(AsyncClient.nodes)
    stale = _converted(AsyncClient.stale, _view)
    session = _converted(AsyncClient.session, _view)

    get = _blocking(AsyncClient.get)
    get_many = _blocking(AsyncClient.get_many)
    put = _blocking(AsyncClient.put)
    create = _blocking(AsyncClient.create)
    update = _blocking(AsyncClient.update)
    delete = _blocking(AsyncClient.delete)
    touch = _blocking(AsyncClient.touch)
    add = _blocking(AsyncClient.add)
    append = _blocking(AsyncClient.append)
    merge = _blocking(AsyncClient.merge)
    message = _blocking(AsyncClient.message)
    row = _blocking(AsyncClient.row)
    write_row = _blocking(AsyncClient.write_row)
    delete_row = _blocking(AsyncClient.delete_row)
    txn = _blocking(AsyncClient.txn)
    batch = _blocking(AsyncClient.batch)

    list = _iterating(AsyncClient.list)
    keys = _iterating(AsyncClient.keys)
    rows = _iterating(AsyncClient.rows)
    tables = _iterating(AsyncClient.tables)
    count = _blocking(AsyncClient.count)
    delete_range = _blocking(AsyncClient.delete_range)

    wait_for = _blocking(AsyncClient.wait_for)
    watch = _converted(AsyncClient.watch, Watch)
    mirror = _converted(AsyncClient.mirror, Mirror)

    lease = _opening(AsyncClient.lease, Lease)
    register = _opening(AsyncClient.register, Registration)
    grant_lease = _blocking(AsyncClient.grant_lease)
    renew_lease = _blocking(AsyncClient.renew_lease)
    revoke_lease = _blocking(AsyncClient.revoke_lease)
    lease_info = _blocking(AsyncClient.lease_info)
    leases = _iterating(AsyncClient.leases)

    lock = _opening(AsyncClient.lock, Lock)
    holder = _blocking(AsyncClient.holder)
    observe = _iterating(AsyncClient.observe)
    locks = _iterating(AsyncClient.locks)
    break_lock = _blocking(AsyncClient.break_lock)

    def transact(self, function: Callable[[Transaction], T], *, timeout: Duration | None = None) -> T:
        return _transact(self._inner, function, timeout)

    transact.__doc__ = AsyncClient.transact.__doc__

    @overload
    def campaign(
        self, name: str, lead: Callable[[Lock], T], *, value: str = "", ttl: Duration = 10, stop: None = None
    ) -> T: ...

    @overload
    def campaign(
        self, name: str, lead: Callable[[Lock], T], *, value: str = "", ttl: Duration = 10, stop: Stop
    ) -> T | None: ...

    def campaign(
        self, name: str, lead: Callable[[Lock], T], *, value: str = "", ttl: Duration = 10, stop: Stop | None = None
    ) -> T | None:
        """Calls `lead` whenever this client holds a lock, until `lead` returns while the lock is held.

        `lead` must notice a loss by `wait_lost`, or by the `LockLost` of its `txn`. After a loss or an outage, the
        client joins the queue again.

        Once the event `stop` is set, the lock counts as lost. The call releases it when `lead` has ended, and returns.
        """
        if not callable(lead) or inspect.iscoroutinefunction(lead):
            raise TypeError("lead must be a blocking function; a coroutine needs AsyncClient")

        async def run(held: AsyncLock) -> T:
            return lead(Lock(held))

        result = finish(self._inner.campaign(name, run, value=value, ttl=ttl, stop=stop))
        _uwsgi.let_threads_rest()
        return result

    @property
    def session_token(self) -> str | None:
        """The token that covers this session so far, for `session` in any process."""
        return self._inner.session_token
