"""The client for asyncio, of which the blocking client is a facade."""

from __future__ import annotations

import builtins
import copy
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Self, TypeVar, overload

from . import _checks, _lease, ops
from ._blocks import Opening
from ._campaign import Stop, campaign
from ._connection import Connection, Request, parse
from ._credentials import File, Token, tls_context
from ._functions import transact
from ._lease import AsyncLease, Keeper, check_ttl, lease_path
from ._lists import Lists
from ._lock import MAX_LOCK_TEXT_BYTES, AsyncLock, Contender, lock_path
from ._mirror import AsyncMirror, Follower
from ._nodes import parse_urls
from ._registration import AsyncRegistration
from ._runtime import Response, Runtime
from ._tx import AsyncTransaction
from ._values import Cell, Duration, Holder, Key, LeaseInfo, Members, Value
from ._view import Session
from ._waiting import until_changed
from ._watch import AsyncWatch

T = TypeVar("T")


def _holder(name: str, response: Response | None) -> Holder | None:
    lock = response and parse(response)
    return Holder(str.__str__(name), lock["token"], lock["value"], lock["waiting"]) if lock else None


class AsyncClient(Lists):
    """A client of one cluster. Make one, share it, and close it at the end.

    Args:
        servers: The URLs of some nodes. The default is `$QUORING_SERVER`, or else `http://127.0.0.1:7001`.
        token: The secret of a token, or a function that returns it and is called again after a refusal. The default
            is `$QUORING_TOKEN`.
        token_file: A file with the secret, which is read again after a refusal.
        ca: The authorities of `https` nodes, as a PEM file. The default is `$QUORING_CA`, or else the system's.
        cert, key: A certificate for nodes that ask for one.
        timeout: The seconds of one call, with all its attempts.
        heartbeat: How often a watch or a wait hears from its node. It leaves a frozen node soon after that time.
        discover: Whether to learn the other nodes from the cluster, once a minute.
        straight_to_leaders: Whether a transaction, or a request for a cell or a row, begins at the node that leads its
            shard, which saves a hop. A token needs the right `cluster: read`.
        zone: The zone whose nodes the client uses while one of them is ready. The default is `$QUORING_ZONE`, and an
            empty name stands for no zone.
        max_value: The bytes of the largest value, as the cluster's setting has it.
        max_connections: How many calls are under way at once, while the others wait. As many waits keep a connection.
    """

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
        urls = parse_urls(servers)
        self._max_value = _checks.integer(max_value, "max_value", 0, 32 << 20)
        self._connection = Connection(
            self._runtime(),
            urls,
            tls_context(urls, ca, cert, key),
            Token(token, token_file),
            _checks.seconds(timeout, "timeout"),
            _checks.seconds(heartbeat, "heartbeat", 1, 300),
            _checks.flag(discover, "discover"),
            _checks.flag(straight_to_leaders, "straight_to_leaders"),
            _checks.integer(max_connections, "max_connections", 1, 65_535),
            os.environ.get("QUORING_ZONE", "") if zone is None else _checks.string(zone, "zone"),
        )
        self._freshness = {}
        self._session = None
        self._origin = self

    def _runtime(self) -> Runtime:
        # A blocking program need not pay for importing aiohttp.
        from ._asyncio import Tasks

        return Tasks()

    async def close(self) -> None:
        """Ends the client's watches, leases and locks, and closes its connections. A view of it has none to close.

        A lock whose `with` block still runs is lost at once, and is free when the block ends.
        """
        if self._origin is self:
            await self._connection.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def nodes(self) -> builtins.list[str]:
        """Returns the URLs of the cluster's nodes. Any token may ask."""
        return self._connection.urls_in(await self._connection.call(Request("GET", "/nodes")))

    def stale(self, max_age: Duration | None = None) -> Self:
        """Returns a view whose reads any replica may answer. They lack no write that is older than `max_age`."""
        view = copy.copy(self)
        view._freshness = {"consistency": "stale"}
        if max_age is not None:
            max_stale = _checks.duration_text(_checks.seconds(max_age, "max_age", 0))
            view._freshness = {"consistency": "bounded", "max_stale": max_stale}
        return view

    def session(self, token: str | None = None) -> Self:
        """Returns a view whose reads any replica may answer, and still show all that the view has written and read.

        It sends one request at a time, whose timeout begins with its turn. `token` continues the session that had this
        `session_token`.
        """
        token = "" if token is None else _checks.text(token, "a session token", 4096)
        if not (token.isascii() and token.isprintable()):
            raise ValueError("a session token is printable ASCII")
        view = copy.copy(self)
        view._freshness = {"consistency": "session"}
        view._session = Session(token or "new")
        return view

    @property
    def session_token(self) -> str | None:
        """The token that covers this session so far, for `session` in any process."""
        return self._session.token if self._session else None

    async def transact(
        self, function: Callable[[AsyncTransaction], Awaitable[T]], *, timeout: Duration | None = None
    ) -> T:
        """Runs a function as one transaction, and returns its result.

        If what the function has read changes before the commit, it runs again, so it should have no other effects.
        An exception applies nothing. Like a result, it reaches the caller only if all reads were true at one instant.

        Raises `Conflict` if no run succeeds within `timeout`. Without one, the client's timeout applies, which
        does not run while the functions ahead succeed. It also raises `Conflict` once the function's own writes through
        the client have spoiled three runs.
        """
        return await transact(self, function, timeout)

    def watch(
        self,
        prefix: str = "",
        *,
        key: str | None = None,
        table: str | None = None,
        column: str | None = None,
        snapshot: bool = False,
        after: str | None = None,
        values: bool = True,
    ) -> AsyncWatch:
        """Watches the flat keys with a prefix, or one `key`. With a `table`, these select its rows.

        `snapshot` first sends every present cell as a `put`, and does so again after each `reset`. `after` resumes at
        the `position` of a watch of the same cells.
        """
        if (prefix := _checks.text(prefix, "prefix")) and key is not None:
            raise ValueError("give either prefix or key")
        if table is None:
            table, column = _checks.FLAT_TABLE, _checks.FLAT_COLUMN if column is None else column
        query = {
            "prefix": prefix or None,
            "row": None if key is None else _checks.name(key, "a key"),
            "column": None if column is None else _checks.name(column, "a column"),
            "values": None if _checks.flag(values, "values") else "false",
        }
        if after is not None and not (after := _checks.text(after, "a position", 32 << 10)):
            raise ValueError("a position is empty")
        return AsyncWatch(
            self._connection, _checks.name(table, "a table"), query, _checks.flag(snapshot, "snapshot"), after
        )

    def mirror(self, prefix: str = "") -> AsyncMirror:
        """Begins a local copy of the flat keys with a prefix, which follows the store through all failures."""
        _checks.text(prefix, "prefix")
        origin = self._origin
        return AsyncMirror(Follower(self._connection, lambda: origin.watch(prefix, snapshot=True), origin.get))

    def lease(self, ttl: Duration = 10) -> Opening[AsyncLease]:
        """Creates a lease of 1 s to 24 h that renews itself."""
        seconds = check_ttl(ttl)

        async def create() -> AsyncLease:
            return AsyncLease(await Keeper.create(self._connection, seconds))

        return Opening(create, self._connection.runtime.caller)

    def register(self, key: Key, value: Value, *, ttl: Duration = 10) -> Opening[AsyncRegistration]:
        """Writes a cell that goes `ttl` after this process has died, and is written again if it is lost earlier."""
        put, seconds = ops.put(key, value), check_ttl(ttl)
        _checks.size(put.operand, self._max_value)

        async def create() -> AsyncRegistration:
            keeper = await Keeper.create(self._connection, seconds)
            own = AsyncRegistration(self._connection, self._origin, put.key, put.operand, put.content_type, keeper)
            return await own.begin()

        return Opening(create, self._connection.runtime.caller)

    async def grant_lease(self, ttl: Duration) -> str:
        """Creates a lease that the caller renews, and returns its id."""
        return (await _lease.grant(self._connection, check_ttl(ttl)))[0]

    async def renew_lease(self, lease: str, ttl: Duration) -> bool:
        """Lets a lease last `ttl` from now. Returns `False` if it has ended."""
        return await self._origin._find(_lease.renewal(lease, check_ttl(ttl))) is not None

    async def revoke_lease(self, lease: str) -> bool:
        """Ends a lease, which removes its cells and frees its locks. Returns `False` if it had ended before."""
        return await self._origin._find(Request("DELETE", lease_path(lease)).keyed(None)) is not None

    async def lease_info(self, lease: str) -> LeaseInfo | None:
        """Returns the time that a lease has left, with its cells and locks, or `None` if it has ended."""
        info = None
        async for page in self._origin._pages(lease_path(lease), {}):
            info = info or LeaseInfo(page["id"], page["expires_in_ms"] / 1000)
            info.cells += [Cell(cell["table"], cell["row"], cell["column"]) for cell in page.get("cells", [])]
            info.locks += page.get("locks", [])
        return info

    async def leases(self, *, limit: int | None = None, after: str | None = None) -> AsyncIterator[LeaseInfo]:
        """Yields the leases of this client's token, by id. Root gets all. It has pages as `list` does."""

        def by_id(page: Members) -> dict[str, Members]:
            return {lease["id"]: lease for lease in page["leases"]}

        async for leases in self._origin._following("/leases", {}, limit, after, by_id):
            for lease, members in leases:
                yield LeaseInfo(lease, members["expires_in_ms"] / 1000)

    def _contender(self, name: str, value: str, ttl: Duration, wait: Duration | None) -> Contender:
        name = _checks.name(name, "the name of a lock")
        value = _checks.text(value, "the value of a lock", MAX_LOCK_TEXT_BYTES)
        return Contender(self._connection, self, name, value, check_ttl(ttl), _checks.patience(wait, "wait"))

    def lock(
        self, name: str, *, value: str = "", ttl: Duration = 10, wait: Duration | None = None
    ) -> Opening[AsyncLock]:
        """Waits for a lock, by default without limit. Raises `Locked` if it is not granted within `wait`.

        Observers see `value`. If this process dies, the lock is free after `ttl`. During an outage, the call may take
        the client's timeout beyond `wait`, and then raises `Unavailable`. Without `wait`, a thread or task that already
        holds the lock gets a `RuntimeError`.
        """
        return Opening(self._contender(name, value, ttl, wait).lock, self._connection.runtime.caller)

    @overload
    async def campaign(
        self,
        name: str,
        lead: Callable[[AsyncLock], Awaitable[T]],
        *,
        value: str = "",
        ttl: Duration = 10,
        stop: None = None,
    ) -> T: ...

    @overload
    async def campaign(
        self, name: str, lead: Callable[[AsyncLock], Awaitable[T]], *, value: str = "", ttl: Duration = 10, stop: Stop
    ) -> T | None: ...

    async def campaign(
        self,
        name: str,
        lead: Callable[[AsyncLock], Awaitable[T]],
        *,
        value: str = "",
        ttl: Duration = 10,
        stop: Stop | None = None,
    ) -> T | None:
        """Calls `lead` whenever this client holds a lock, until `lead` returns while the lock is held.

        After a loss or an outage, the client joins the queue again. Under asyncio, a loss cancels `lead`. A blocking
        `lead` must notice the loss by `wait_lost`, or by the `LockLost` of its `txn`.

        Once the event `stop` is set, the lock counts as lost. The call releases it when `lead` has ended, and returns.
        """
        if not callable(lead):
            raise _checks.wrong_type("lead", "a function", lead)
        if stop is not None and not callable(getattr(stop, "is_set", None)):
            raise _checks.wrong_type("stop", "an Event", stop)
        return await campaign(self._contender(name, value, ttl, None), lead, stop)

    async def holder(self, name: str) -> Holder | None:
        """Returns the holder of a lock, or `None` if it is free."""
        return _holder(name, await self._origin._find(Request("GET", lock_path(name))))

    async def observe(self, name: str) -> AsyncIterator[Holder | None]:
        """Yields the holder of a lock, and then each next one. `None` stands for a free lock. Some may be skipped."""
        holder = await self.holder(name)
        while True:
            yield holder
            known = holder.token if holder else 0
            holder = _holder(name, await until_changed(self._connection, lock_path(name), known, math.inf))

    async def locks(
        self, prefix: str = "", *, limit: int | None = None, after: str | None = None
    ) -> AsyncIterator[Holder]:
        """Yields the holders of the locks whose names have this prefix, by name. It has pages as `list` does."""

        def by_name(page: Members) -> dict[str, Members]:
            return {lock["name"]: lock for lock in page["locks"]}

        query = {"prefix": _checks.text(prefix, "prefix") or None}
        async for locks in self._origin._following("/locks", query, limit, after, by_name):
            for name, lock in locks:
                yield Holder(name, lock["token"], lock["value"], lock["waiting"])

    async def break_lock(self, name: str, token: int) -> bool:
        """Takes a lock from the holder that has this fencing token. Returns whether there was that holder."""
        request = Request("DELETE", lock_path(name), {"token": _checks.version(token, "a fencing token")})
        return await self._origin._find(request.keyed(None)) is not None
