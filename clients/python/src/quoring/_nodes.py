"""The nodes that a client knows, and how it tells a silent node from a slow one.

A frozen process, or a machine without power, breaks no connection. A short timeout would find it, but would also give
up requests that a slow cluster is about to answer, and so double its load and hide whether they were applied. A client
therefore asks a node that keeps it waiting for `/healthz`, and breaks off its requests only if that gets no answer.
"""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Callable, Iterable

from . import _checks, _uwsgi
from ._runtime import CONNECT_SECONDS, NoAnswer, Runtime, clock, not_begun

DEFAULT_SERVER = "http://127.0.0.1:7001"
PROBE_DELAY_SECONDS = 0.5
"""A node is probed once a request has waited this long, and the node has answered nothing else meanwhile."""
PROBE_SECONDS = 0.75
"""The time that a node has for a probe. It doubles after each failure, as the network may be that slow."""
MAX_PROBE_SECONDS = 6.0
MONITOR_IDLE_SECONDS = 5.0

_URL = re.compile(r"(?:(https?)://)?([a-z\d_.-]+|\[[\da-f:.]+\])(?::(\d{1,5}))?/?", re.ASCII | re.IGNORECASE)


def parse_url(text: str) -> str:
    """Returns `SCHEME://HOST:PORT`. A URL needs a scheme or a port, so that no stray word passes for one."""
    text = _checks.string(text, "the URL of a node")
    found = _URL.fullmatch(text.strip())
    if not found or not (found[1] or found[3]) or not 0 < int(found[3] or 1) < 65536:
        # What stands before an `@` may be a password.
        shown = re.sub(r"^.*@", "…@", text, flags=re.DOTALL)[:100]
        raise ValueError(f"{shown!r} is not the URL of a node: use http://HOST:PORT or https://HOST:PORT")
    scheme = (found[1] or "http").lower()
    return f"{scheme}://{found[2].lower()}:{int(found[3] or (443 if scheme == 'https' else 80))}"


def parse_urls(servers: str | Iterable[str] | None) -> list[str]:
    if servers is None:
        servers = os.environ.get("QUORING_SERVER") or DEFAULT_SERVER
    if isinstance(servers, bytes) or not isinstance(servers, Iterable):
        raise _checks.wrong_type("servers", "a URL or a list of URLs", servers)
    urls = [parse_url(url) for url in (servers.split(",") if isinstance(servers, str) else servers)]
    if not urls:
        raise ValueError("a client needs the URL of at least one node")
    return list(dict.fromkeys(urls))


class Node:
    def __init__(self, runtime: Runtime, url: str, tls: ssl.SSLContext | None, cluster: str | None) -> None:
        self.url = url
        self.headers = {"Quoring-Cluster": cluster} if cluster else {}
        """What every request to this address carries."""
        self.foreign_until = 0.0
        """Until when the address is avoided, because it has led to another cluster."""
        self.pool = runtime.pool(url, tls)
        self.heard_at = 0.0
        self.silent_at = -float("inf")
        """When the node has last failed a probe."""
        self._runtime = runtime
        self._waits: dict[object, tuple[float, float]] = {}
        """When each wait for the node began, and how much silence it expects."""
        self._owed = (0.0, 0.0)
        """The same for a wait that has ended. It counts until the node is heard or probed."""
        self._is_monitored = False
        self.is_closed = False
        self._cancel_monitor: Callable[[], object] = lambda: None

    def begin_wait(self, now: float, quiet: float) -> object:
        """Notes a wait for the node, after `quiet` seconds of which a probe is due. Returns it for `end_wait`."""
        if self.is_closed:
            raise NoAnswer("the client has left this node", is_sent=False)
        wait = object()
        self._waits[wait] = (now, quiet)
        # A monitor outlives its call, and could be running at a fork. Without one, the attempt's timeout applies.
        if not self._is_monitored and not _uwsgi.is_master():
            self._is_monitored = True
            self._cancel_monitor = self._runtime.spawn(f"monitor of {self.url}", self._monitor)
            self._is_monitored = self._cancel_monitor is not not_begun
        return wait

    def end_wait(self, wait: object) -> None:
        # A caller may give up before each probe is due. The node owes an answer all the same.
        began, quiet = self._waits.pop(wait)
        if self._owed[0] <= max(self.heard_at, self.silent_at):
            self._owed = (began, quiet)

    async def _monitor(self) -> None:
        limit, busy_at = PROBE_SECONDS, clock()
        try:
            while not self.is_closed:
                now, checked_at = clock(), max(self.heard_at, self.silent_at)
                waits = [*self._waits.copy().values(), *([self._owed] if self._owed[0] > checked_at else [])]
                due = min((max(began, checked_at) + quiet for began, quiet in waits), default=float("inf"))
                if waits:
                    busy_at = now
                elif now > max(busy_at, self.heard_at) + MONITOR_IDLE_SECONDS:
                    # A wait that begins from here on starts another monitor, and an earlier one is seen below.
                    self._is_monitored = False
                    if not self._waits:
                        return
                    self._is_monitored = True
                if due > now:
                    await self._runtime.sleep(min(due - now, PROBE_DELAY_SECONDS))
                    continue
                limit = PROBE_SECONDS if self.heard_at > self.silent_at else min(2 * limit, MAX_PROBE_SECONDS)
                if not await self._answers_probe(limit) and self.heard_at < now:
                    self.silent_at = clock()
                    self.pool.abort()
        except BaseException:
            self._is_monitored = False
            raise

    async def _answers_probe(self, limit: float) -> bool:
        began = clock()
        try:
            await self.pool.exchange("GET", "/healthz", self.headers, None, limit)
        except NoAnswer:
            # A node that stops refuses new connections while it finishes its requests, so only silence counts.
            if clock() - began > 0.9 * min(limit, CONNECT_SECONDS):
                return False
        self.heard_at = clock()
        return True

    async def close(self, timeout: float = 0) -> None:
        self.is_closed = True
        self._cancel_monitor()
        await self.pool.close(timeout)
