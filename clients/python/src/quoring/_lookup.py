"""Looks up the name of a node. Nothing can interrupt a lookup, so it runs in a thread that its callers may leave."""

from __future__ import annotations

import codecs
import math
import re
import socket
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

from ._process import start_thread
from ._runtime import clock

KEEP_SECONDS = 10.0
"""How long addresses are used. The next attempt thus gains from a lookup that was too slow for the last one."""

Addresses = Sequence[tuple[socket.AddressFamily, socket.SocketKind, int, str, Any]]


class Lookup:
    """Callers share the lookup that is under way, so a silent resolver does not pile up threads."""

    def __init__(self, host: str, port: int | None) -> None:
        self._host = host.strip("[]")
        # A lookup needs this codec, which an interpreter cannot import once it exits.
        codecs.lookup("idna")
        self._port = port
        self._latest: Future[Addresses] | None = None
        self._found_at = -math.inf

    def begin(self) -> Future[Addresses]:
        latest = self._latest
        if latest and (not latest.done() or clock() < self._found_at + KEEP_SECONDS):
            return latest
        found: Future[Addresses] = Future()
        # A caller that gives up must not cancel the lookup for the others.
        found.set_running_or_notify_cancel()
        is_address = re.fullmatch(r"[\d.]+|.*:.*", self._host)
        if is_address or not start_thread(f"lookup of {self._host}", lambda: self._run(found)):
            self._run(found)
        self._latest = found
        return found

    def forget(self) -> None:
        """Has the name looked up again, because its node may have moved."""
        self._found_at = -math.inf

    def _run(self, found: Future[Addresses]) -> None:
        try:
            addresses = socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
        except Exception as error:
            found.set_exception(OSError(str(error)) if isinstance(error, UnicodeError) else error)
        else:
            self._found_at = clock()
            found.set_result(addresses)
