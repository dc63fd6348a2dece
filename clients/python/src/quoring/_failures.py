"""Reads a failed attempt: which error it is, whether it may have been applied, and what may mend it."""

from __future__ import annotations

import enum
import json
import random
import re
from collections.abc import Callable

from . import errors
from ._nodes import Node
from ._process import pass_on_interruption
from ._runtime import NoAnswer, Response, clock
from ._values import Members

PROBLEM_TYPE = "urn:quoring:problem:"
OTHER_CLUSTER = "other-cluster"
FIRST_PAUSE_SECONDS = 0.05
MAX_PAUSE_SECONDS = 1.0
SILENT_PAUSE_SECONDS = 3.0
"""How long other nodes are preferred to one that has failed a probe."""

_ERRORS: dict[int, type[errors.QuoringError]] = {
    401: errors.Unauthorized,
    403: errors.Forbidden,
    408: errors.Unavailable,
    409: errors.Refused,
    410: errors.Gone,
    412: errors.Conflict,
    413: errors.TooLarge,
    423: errors.Locked,
    429: errors.Unavailable,
    503: errors.Unavailable,
    504: errors.Unavailable,
}


class Remedy(enum.Enum):
    NONE = "The request itself is refused."
    AVOID_NODE = "Only another node helps."
    REST_NODE = "Another node helps, or the same one after a pause."
    SLOW_DOWN = "Only a pause helps."


_REMEDIES = {429: Remedy.SLOW_DOWN} | dict.fromkeys([408, 502, 503, 504], Remedy.REST_NODE)


class Failure(Exception):
    """A failed attempt. `error` is what the caller gets unless the attempt `is_in_doubt`."""

    def __init__(self, error: errors.QuoringError, remedy: Remedy, is_in_doubt: bool, retry_after: float = 0) -> None:
        super().__init__(str(error))
        self.error = error
        self.remedy = remedy
        self.is_in_doubt = is_in_doubt
        self.retry_after = retry_after
        self.problem: Members = {}
        self.session: str | None = None
        """The session token of the answer."""


def of_silence(url: str, cause: NoAnswer) -> Failure:
    text = f"no answer from {url}: {cause}" if cause.is_sent else f"cannot reach {url}: {cause}"
    # With TLS 1.3, a client learns that its certificate is refused only after it has sent its request.
    if re.search(r"ALERT_(CERTIFICATE_|BAD_CERTIFICATE|UNKNOWN_CA)", text):
        return Failure(errors.QuoringError(text), Remedy.AVOID_NODE, is_in_doubt=False)
    if cause.is_lasting:
        return Failure(errors.QuoringError(text), Remedy.AVOID_NODE, cause.is_sent)
    return Failure(errors.Unavailable(text), Remedy.REST_NODE, cause.is_sent)


def of_problem(problem: Members, retry_after: float = 0) -> Failure:
    status: int = problem["status"]
    kind = problem.get("type", "").removeprefix(PROBLEM_TYPE)
    # For its caller, an address that leads to another cluster is a node that is down.
    like = 503 if kind == OTHER_CLUSTER else status
    error = _ERRORS.get(like, errors.QuoringError)(problem.get("detail") or f"status {status}")
    error.status, error.kind, error.request_id = status, kind, problem.get("request_id")
    if isinstance(error, errors.Conflict):
        error.version = problem.get("failed", problem).get("version")
    remedy = Remedy.NONE if kind == "forgotten" else _REMEDIES.get(like, Remedy.NONE)
    failure = Failure(error, remedy, problem.get("outcome") != "none", retry_after)
    failure.problem = problem
    return failure


def is_lease_gone(error: errors.QuoringError) -> bool:
    """Reads the error of a write. An ended lease and a foreign session have one type, so only their texts differ."""
    return isinstance(error, errors.Gone) and "Quoring-Session" not in str(error)


def of_response(url: str, response: Response) -> Failure:
    """Reads an answer that is no success of Quoring's. A 404 of any other server says nothing about a key."""
    asked = response.headers.get("Retry-After", "")
    retry_after = int(asked) if re.fullmatch(r"[0-9]{1,6}", asked) else 0
    try:
        problem = json.loads(response.body)
        is_problem = response.status >= 400 and problem["type"].startswith(PROBLEM_TYPE)
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        pass_on_interruption(error)
        is_problem = False
    if not is_problem:
        return of_foreign(url, response, retry_after)
    if (version := version_in(response)) is not None:
        problem.setdefault("version", version)
    return of_problem({**problem, "status": response.status}, retry_after)


def of_foreign(url: str, response: Response, retry_after: float = 0) -> Failure:
    status, excerpt = response.status, response.body[:400].decode(errors="replace").strip()[:100]
    error = errors.ForeignAnswer(f"{url} does not answer as Quoring does: status {status}, {excerpt!r}")
    error.status = status
    # A proxy also answers for itself after it has passed a request on.
    is_in_doubt = status >= 500 or status == 408 or status < 300
    return Failure(error, _REMEDIES.get(status, Remedy.AVOID_NODE), is_in_doubt, retry_after)


def version_in(response: Response) -> int | None:
    # A proxy that compresses makes the tag weak.
    digits = response.headers.get("ETag", "").removeprefix("W/").strip('"')
    return int(digits) if digits.isascii() and digits.isdigit() else None


class Schedule:
    """When each node may be asked again during one call."""

    def __init__(self, max_rest: float) -> None:
        self._max_rest = max_rest
        self._not_before: dict[Node, float] = {}
        self._failures = 0

    def next(
        self, nodes: list[Node], failed: Node, failure: Failure, rank: Callable[[Node], int] | None = None
    ) -> tuple[Node, float]:
        """Notes a failure, and returns the node that may be asked soonest, with that time. It may be endless.

        `rank` decides among equals.
        """
        now, rounds = clock(), min(self._failures // len(nodes), 16)
        self._failures += 1
        # Clients that have failed together must not return together.
        pause = min(MAX_PAUSE_SECONDS, FIRST_PAUSE_SECONDS * 2**rounds) * random.uniform(0.5, 1)
        if failure.remedy is Remedy.SLOW_DOWN:
            for node in nodes:
                self._not_before[node] = max(self._not_before.get(node, 0), now + failure.retry_after + pause)
        elif failure.remedy is Remedy.REST_NODE:
            self._not_before[failed] = now + min(failure.retry_after + pause, self._max_rest)
        else:
            self._not_before[failed] = float("inf")

        def earliest(node: Node) -> float:
            if node.foreign_until > now:
                return float("inf")
            is_silent = len(nodes) > 1 and node.silent_at > node.heard_at
            return max(self._not_before.get(node, 0), node.silent_at + SILENT_PAUSE_SECONDS if is_silent else 0, now)

        first = nodes.index(failed) if failed in nodes else 0
        node = min(nodes[first:] + nodes[:first], key=lambda node: (earliest(node), rank(node) if rank else 0))
        return node, earliest(node)
