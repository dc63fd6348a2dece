"""Finds the nodes of the zone that a client prefers, and tells which of them are fit for requests.

The client asks each of its own nodes for that node's zone, because an address that the user has given may be a tunnel
or another name, which no list of the cluster has. An answer is only a hint: any node answers any request.

The nodes of a zone share their links, so a failure at one of them makes all unfit until they pass a check. A renewal
would otherwise wait for each node of a zone that is cut off, and lose its lock meanwhile.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import json
import logging
import math
import weakref
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from . import _uwsgi
from ._failures import Failure
from ._nodes import Node
from ._runtime import Response, Runtime, clock

CHECK_SECONDS = 2.0
"""How long the client waits for each answer of a check."""
RECHECK_SECONDS = 60.0
FIRST_REST_SECONDS = 1.0
"""A node that has failed is checked after this time. It doubles, as each return to a failing node delays calls."""
MAX_REST_SECONDS = 8.0
FIRST_WAIT_SECONDS = 0.5
"""How long the first calls wait for a fit node. A mirror would otherwise fetch its snapshot from another zone."""

Ask = Callable[[Node, str], Awaitable[Response]]
UrlsIn = Callable[[Response], list[str]]


class Rank(enum.IntEnum):
    FIT = 0
    """The node is in the zone, was ready at its last check, and no node of the zone has failed since."""
    OTHER = 1
    FAILED = 2


@dataclass(slots=True)
class _Known:
    rank: Rank = Rank.OTHER
    is_in_zone: bool = False
    is_listed: bool = False
    """Whether the cluster lists this address. Any other may be a load balancer, whose next request goes elsewhere."""
    answers: bool = False
    """Whether the node has named its zone in its last check."""
    is_checked: bool = False
    check_at: float = -math.inf
    rest: float = FIRST_REST_SECONDS
    cancel: Callable[[], object] = lambda: None

    def fail(self) -> None:
        self.rank, self.check_at, self.rest = Rank.FAILED, clock() + self.rest, min(2 * self.rest, MAX_REST_SECONDS)


class Zone:
    """What the checks have found. Threads that come at the same moment may each check, which does no harm."""

    def __init__(self, runtime: Runtime, name: str, ask: Ask, urls_in: UrlsIn) -> None:
        self._runtime = runtime
        self._name = name
        self._ask = ask
        self._urls_in = urls_in
        self._known: weakref.WeakKeyDictionary[Node, _Known] = weakref.WeakKeyDictionary()
        self._checked = runtime.signal()
        self._waits_until: float | None = None
        self._has_warned = False

    def _of(self, node: Node) -> _Known:
        return self._known.get(node) or self._known.setdefault(node, _Known())

    def rank(self, node: Node) -> Rank:
        return Rank.FAILED if node.silent_at > node.heard_at else self._of(node).rank

    def fit(self, nodes: list[Node]) -> list[Node]:
        fit = [node for node in nodes if self.rank(node) is Rank.FIT]
        return [node for node in fit if self._of(node).is_listed] or fit

    def for_stale_read(self, nodes: list[Node]) -> Node | None:
        """Returns a node of the zone that answers, while none is fit. Stale reads need no other zone."""
        near = (node for node in nodes if self._of(node).is_in_zone and self._of(node).answers)
        return None if self.fit(nodes) else next((node for node in near if node.silent_at <= node.heard_at), None)

    def calls_back(self, node: Node, nodes: list[Node]) -> bool:
        """Returns whether a stream from this node is to move into the zone."""
        fit = self.fit(nodes)
        return bool(fit) and (not self._of(node).is_in_zone or self._of(node).is_listed < self._of(fit[0]).is_listed)

    async def follow(self, nodes: list[Node], timeout: float) -> None:
        """Begins the checks that are due. Only the first calls wait, each for a small part of its timeout at most."""
        if not self._begin_checks(nodes):
            return
        self._waits_until = self._waits_until or clock() + FIRST_WAIT_SECONDS
        if (left := self._waits_until - clock()) > 0:
            await self._checked.until(
                lambda: bool(self.fit(nodes)) or all(self._of(node).is_checked for node in nodes),
                min(left, timeout / 4),
            )

    def _begin_checks(self, nodes: list[Node]) -> bool:
        # A single node leaves no choice, and a check could be running at a fork.
        if len(nodes) < 2 or _uwsgi.is_master():
            return False
        now = clock()
        for node in nodes:
            known = self._of(node)
            # The calls that have found the node silent may have been cancelled.
            if known.rank is Rank.FIT and node.silent_at > node.heard_at:
                self._fail(node, nodes)
        for node in nodes:
            known = self._of(node)
            if known.check_at <= now and node.foreign_until <= now:
                known.check_at = now + 2 * CHECK_SECONDS
                check = functools.partial(self._check, node, known)
                known.cancel = self._runtime.spawn(f"zone of {node.url}", check)
        return True

    async def _check(self, node: Node, known: _Known) -> None:
        listed = None
        try:
            listed = await self._ask(node, "/nodes")
            known.is_in_zone, known.answers = self._is_named_in(node, listed), True
            if known.is_in_zone:
                # A node that is cut off from the leaders still lists the nodes, and may even be ready.
                await self._ask(node, "/readyz?check=connected" if known.rank is Rank.FAILED else "/readyz")
        except Failure:
            known.answers = listed is not None
            known.fail()
        else:
            if known.rank is not Rank.FAILED:
                known.rest = FIRST_REST_SECONDS
            known.rank, known.check_at = Rank.FIT if known.is_in_zone else Rank.OTHER, clock() + RECHECK_SECONDS
        known.is_checked = True
        self._checked.notify()

    def _is_named_in(self, node: Node, response: Response) -> bool:
        """Returns whether a node calls the zone its own. An older node names no zones."""
        with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
            listed = json.loads(response.body)
            if listed.get("zone") == self._name:
                self._of(node).is_listed = node.url in self._urls_in(response)
                return True
            if all(other.get("zone") != self._name for other in listed["nodes"]) and not self._has_warned:
                self._has_warned = True
                logging.getLogger("quoring").warning("%s lists no node in the zone %r", node.url, self._name)
        return False

    def note_failure(self, node: Node, nodes: list[Node]) -> None:
        if self._of(node).rank is Rank.FIT:
            self._fail(node, nodes)
            self._begin_checks(nodes)

    def _fail(self, node: Node, nodes: list[Node]) -> None:
        """Lets a node rest, and makes the checks of the zone's other nodes due."""
        self._of(node).fail()
        for known in map(self._of, nodes):
            if known.rank is Rank.FIT:
                known.rank, known.check_at = Rank.FAILED, -math.inf

    def close(self, nodes: list[Node]) -> None:
        for node in nodes:
            self._of(node).cancel()
