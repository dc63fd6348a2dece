"""Why a call has failed. A write that fails was not applied and never will be, unless its error says so."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._values import Result
    from .ops import Condition, Operation


class QuoringError(Exception):
    """The base of all errors that a cluster, or the way to it, causes."""

    status: int | None = None
    """The HTTP status, if there was an answer."""
    kind: str | None = None
    """The type of the node's problem, such as `over-quota`."""
    request_id: str | None = None
    """The id under which the node has logged the request."""
    failed: Condition | Operation | None = None
    """The item for which a transaction was rejected."""

    @property
    def may_have_been_applied(self) -> bool:
        """Whether some of the call may have taken effect, now or later."""
        return False


class OutcomeUnknown(QuoringError):
    """The write may have been applied, or may be applied later."""

    idempotency_key: str | None = None
    """Repeat the call with this key within ten minutes, and it is applied once. `transact` has none."""

    @property
    def may_have_been_applied(self) -> bool:
        return True


class Unavailable(QuoringError):
    """No node could serve the call in time. A later call may succeed."""


class Conflict(QuoringError):
    """A condition does not hold, or the function of `transact` has met conflicts until its timeout."""

    version: int | None = None
    """The present version of the cell, if it exists."""


class Refused(QuoringError):
    """The present state forbids the call: a sum would break its bound, or a value does not fit its update."""


class Unauthorized(QuoringError):
    """The cluster does not accept the token."""


class Forbidden(QuoringError):
    """The token lacks a right."""


class TooLarge(QuoringError):
    """The request, or what it asks for, exceeds a limit of the cluster."""


class Gone(QuoringError):
    """A session or a cursor is of another cluster, or predates a restore."""


class Locked(QuoringError):
    """Another lease holds the lock."""


class LeaseLost(QuoringError):
    """The lease has ended, or must be presumed to have ended."""


class LockLost(LeaseLost):
    """The lock is not held any more, or must be presumed to be lost."""


class ForeignAnswer(QuoringError):
    """The answer is not Quoring's. It comes from a proxy, or from another program at that address."""


class BatchFailed(QuoringError):
    """Some operations of a batch have failed. The operations on other rows were applied."""

    results: list[Result | QuoringError | None]
    """The result or the error of each operation."""

    @property
    def may_have_been_applied(self) -> bool:
        return any(not isinstance(result, QuoringError) or result.may_have_been_applied for result in self.results)
