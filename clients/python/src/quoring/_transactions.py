"""Transactions and batches."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Any

from . import _checks, _failures
from ._connection import STRICT, Request, parse
from ._failures import Failure, Remedy
from ._positions import home
from ._runtime import Response
from ._values import Members, Result, Results, dump
from ._view import View
from .errors import BatchFailed, LeaseLost, QuoringError
from .ops import Condition, Operation

MAX_BODY_BYTES = 32 << 20
MAX_BATCH_OPERATIONS = 10_000
MAX_TRANSACTION_ITEMS = 1_000
_READS = ("get", "row", "list")


def json_request(method: str, path: str, data: Any) -> Request:
    body = dump(data)
    if len(body) > MAX_BODY_BYTES:
        raise ValueError(f"the request has {len(body):,} bytes as JSON, and may have {MAX_BODY_BYTES:,}")
    return Request(method, path, body=body, headers={"Content-Type": "application/json"})


def note_random_key(request: Request, key: str | None) -> None:
    # No other request can have a random key, so the node may skip the round that detects a reuse.
    if key is None:
        request.headers["Prefer"] = f"{STRICT}, random-key"


def _keyed(request: Request, key: str | None) -> Request:
    note_random_key(request, key)
    return request.keyed(key)


def note_lease(request: Request, operations: list[Operation]) -> None:
    # No shard records that a lease is full.
    if any("lease" in operation.options for operation in operations):
        request.verdicts = (404, 412)


def of_lease(error: QuoringError) -> QuoringError:
    """Returns the error of a write with a lease, for which 410 says that the lease has ended."""
    if not _failures.is_lease_gone(error):
        return error
    lost = LeaseLost(*error.args)
    lost.__dict__.update(error.__dict__)
    return lost


class _BatchResults:
    """What the attempts at a batch have told about each operation."""

    def __init__(self, operations: list[Operation]) -> None:
        self._operations = operations
        self.latest: list[Result | Failure | None] = []
        self.is_in_doubt = [False] * len(operations)

    def record(self, response: Response) -> None:
        """Notes an answer. It counts as a failure if a retry may mend one of its rows."""
        results = [*map(_result_in_batch, self._operations, parse(response))]
        for index, earlier in enumerate(self.latest):
            if _is_recorded(earlier):
                results[index] = earlier
        self.latest = results
        failures = [(index, result) for index, result in enumerate(results) if isinstance(result, Failure)]
        for index, failure in failures:
            self.is_in_doubt[index] |= failure.is_in_doubt
        if passing := next((failure for _, failure in failures if failure.remedy is not Remedy.NONE), None):
            raise Failure(passing.error, passing.remedy, is_in_doubt=False)


def _result_in_batch(operation: Operation, members: dict[str, Any]) -> Result | Failure | None:
    if members["status"] == 200:
        return operation._result(members)
    return None if members["status"] == 404 else _failures.of_problem(members)


def _is_recorded(result: Result | Failure | None) -> bool:
    """Returns whether a shard has decided an operation, so that every attempt gets the same result."""
    return not isinstance(result, Failure) or result.error.status in (409, 412, 424)


class Transactions(View):
    def _check_operation(self, operation: object, wanted: str) -> Operation:
        if not isinstance(operation, Operation):
            raise _checks.wrong_type("each argument", wanted, operation)
        _checks.size(operation.operand, self._max_value)
        return operation

    async def txn(self, *items: Condition | Operation, idempotency_key: str | None = None) -> Results:
        """Applies all operations if all conditions hold, at one instant. Both come from `ops`.

        Returns a result for each operation, which is `None` if its cell or row is missing. Raises `Conflict` if a
        condition does not hold, and `Refused` for an update that breaks a bound. The error's `failed` is that item.
        """
        results = await self._txn(items, idempotency_key)
        pairs = zip((item for item in items if isinstance(item, Operation)), results, strict=True)
        return [operation._result(result) if result["status"] == 200 else None for operation, result in pairs]

    async def _txn(
        self, items: Sequence[Condition | Operation], idempotency_key: str | None, timeout: float | None = None
    ) -> list[Members]:
        if len(items) > MAX_TRANSACTION_ITEMS:
            raise ValueError(f"a transaction has {len(items):,} items, and may have {MAX_TRANSACTION_ITEMS:,}")
        conditions = [item for item in items if isinstance(item, Condition)]
        wanted = "a condition or an operation from quoring.ops"
        operations = [self._check_operation(item, wanted) for item in items if not isinstance(item, Condition)]
        body = {"if": [item.members for item in conditions], "then": [item.members() for item in operations]}
        request = json_request("POST", "/txn", body)
        request.locate = functools.partial(home, body["if"] + body["then"])
        # A key would make a snapshot leave a record.
        if any(operation.kind not in _READS for operation in operations):
            note_lease(_keyed(request, idempotency_key), operations)
        try:
            response = await self._send(request, timeout)
        except Failure as failure:
            if failed := failure.problem.get("failed"):
                failure.error.failed = (conditions if failed["in"] == "if" else operations)[failed["index"]]
            raise of_lease(failure.error) from None
        results: list[Members] = parse(response)["results"]
        return results

    async def batch(self, *operations: Operation, idempotency_key: str | None = None) -> Results:
        """Sends many operations at once. Those on one row are atomic, and rows succeed or fail independently.

        Returns a result for each operation, which is `None` if its cell or row is missing. If any operation fails, the
        call raises `BatchFailed`, whose `results` have each operation's result or error.
        """
        if len(operations) > MAX_BATCH_OPERATIONS:
            raise ValueError(f"a batch has {len(operations):,} operations, and may have {MAX_BATCH_OPERATIONS:,}")
        checked = [self._check_operation(item, "an operation from quoring.ops") for item in operations]
        if any(operation.kind == "list" or operation.options.get("ttl") == "keep" for operation in checked):
            raise ValueError('a list, and a put with ttl="keep", need a transaction instead of a batch')
        request = json_request("POST", "/batch", [operation.members() for operation in checked])
        if any(operation.kind not in _READS for operation in checked):
            _keyed(request, idempotency_key)
        known = _BatchResults(checked)
        request.judge = known.record
        try:
            await self._send(request)
        except Failure as failure:
            if not known.latest:
                raise failure.error from None
        results: list[Result | QuoringError | None] = []
        for operation, result, is_in_doubt in zip(checked, known.latest, known.is_in_doubt, strict=True):
            if not isinstance(result, Failure):
                results.append(result)
            elif operation.kind not in _READS and (is_in_doubt or request.is_in_doubt) and not _is_recorded(result):
                results.append(self._connection.doubt(result.error, request))
            else:
                results.append(result.error)
        failed = [(index, result) for index, result in enumerate(results) if isinstance(result, QuoringError)]
        if failed:
            index, first = next((pair for pair in failed if pair[1].status != 424), failed[0])
            error = BatchFailed(f"{len(failed)} of {len(results)} operations have failed; number {index}: {first}")
            error.results = results
            raise error
        return [result for result in results if not isinstance(result, QuoringError)]
