"""Finds the node that leads the shard of a request's row, so that no node has to forward the request.

The client asks each of its own nodes which arcs it leads, and so never learns of another address. An answer is only a
hint: any node answers any request, so an outdated one costs a hop and nothing else. No request waits for an answer.
"""

from __future__ import annotations

import bisect
import functools
import json
import logging
import math
import re
import weakref
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from urllib.parse import unquote

from ._failures import Failure
from ._nodes import Node
from ._positions import position
from ._runtime import Response, Runtime, clock

REFRESH_SECONDS = 2.0
"""How often a client in use asks each node, and how long it waits for the answer."""
MAX_AGE_SECONDS = 3.0
"""After a pause, a client must not trust a node that may have gone silent meanwhile."""
REFUSED_PAUSE_SECONDS = 300.0
"""An older node refuses the question, as does any node for a token without the right. Audit logs record each time."""

_RING_END = 2**64
_POSITION = re.compile(r"[0-9a-fA-F]{16}").fullmatch
_ROW = re.compile(r"/kv/(.+)|/data/[^/]+/([^/]+)").match

Ask = Callable[[Node], Awaitable[Response]]
Locate = Callable[[str], int | None]
"""Returns the position of a request on the ring under a partitioner, if the client can compute it."""


@dataclass(slots=True)
class _Claim:
    """A node's answer."""

    at: float
    partitioner: str
    arcs: list[tuple[int, int]]
    """The first position of each arc, and the one before which it ends, in order."""

    def covers(self, place: int) -> bool:
        after = bisect.bisect_right(self.arcs, (place, _RING_END))
        return after > 0 and place < self.arcs[after - 1][1]


@dataclass(slots=True)
class _Said:
    claim: _Claim | None = None
    ask_at: float = -math.inf
    cancel: Callable[[], object] = lambda: None


def _claim_in(response: Response) -> _Claim | None:
    try:
        led = json.loads(response.body)
        partitioner, arcs = led["partitioner"], [(arc["start"], arc["end"]) for arc in led["arcs"]]
        if not isinstance(partitioner, str) or not all(_POSITION(start) and _POSITION(end) for start, end in arcs):
            return None
    except (ValueError, LookupError, TypeError, RecursionError):
        return None
    return _Claim(clock(), partitioner, sorted((int(start, 16), int(end, 16) or _RING_END) for start, end in arcs))


def locator_of(path: str, query: Mapping[str, object] | None) -> Locate | None:
    """Locates the row of a request that needs its leader. Any replica answers a read with a weaker consistency."""
    found = None if query and query.get("consistency") else _ROW(path)
    return functools.partial(position, row=unquote(found[1] or found[2])) if found else None


class Leaders:
    """What each node has said. Threads that come at the same moment may each ask, which does no harm."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._said: weakref.WeakKeyDictionary[Node, _Said] = weakref.WeakKeyDictionary()
        self._warn_at = -math.inf

    def find(self, nodes: list[Node], locate: Locate, ask: Ask) -> Node | None:
        """Returns the node that is known to lead a position, and begins to ask those whose answer is due."""
        now, leader = clock(), None
        newest = now - MAX_AGE_SECONDS
        places: dict[str, int | None] = {}
        for node in nodes:
            if node.foreign_until > now:
                continue
            said = self._said.get(node) or self._said.setdefault(node, _Said())
            if said.ask_at <= now:
                said.ask_at = now + REFRESH_SECONDS
                refresh = functools.partial(self._refresh, node, said, ask)
                said.cancel = self._runtime.spawn(f"arcs of {node.url}", refresh)
            claim = said.claim
            if claim is None or claim.at <= newest or node.silent_at > node.heard_at:
                continue
            if claim.partitioner not in places:
                places[claim.partitioner] = locate(claim.partitioner)
            if (place := places[claim.partitioner]) is not None and claim.covers(place):
                leader, newest = node, claim.at
        return leader

    async def _refresh(self, node: Node, said: _Said, ask: Ask) -> None:
        try:
            said.claim = _claim_in(await ask(node))
        except Failure as failure:
            said.claim, now = None, clock()
            if failure.error.status in (403, 404):
                said.ask_at = now + REFUSED_PAUSE_SECONDS
                if self._warn_at <= now:
                    self._warn_at = said.ask_at
                    logging.getLogger("quoring").warning("requests do not go straight to leaders: %s", failure)

    def forget(self, node: Node) -> None:
        """Sends no more requests to a node that has failed, until it answers the question again."""
        if said := self._said.get(node):
            said.claim = None

    def close(self, nodes: list[Node]) -> None:
        for node in nodes:
            if said := self._said.get(node):
                said.cancel()
