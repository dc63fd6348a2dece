"""The client of Quoring, a sharded and linearizable key-value store.

`Client` blocks, and `AsyncClient` has the same calls for asyncio. `ops` makes the items of transactions and batches.
"""

from . import ops
from ._blocking import Client, Lease, Lock, Mirror, Registration, Transaction, Watch
from ._client import AsyncClient
from ._lease import AsyncLease
from ._lock import AsyncLock
from ._mirror import AsyncMirror
from ._registration import AsyncRegistration
from ._tx import AsyncTransaction
from ._values import Cell, Deleted, Entry, Event, Holder, Json, Key, LeaseInfo, Result, Row, Value
from ._watch import AsyncWatch
from .errors import (
    BatchFailed,
    Conflict,
    Forbidden,
    ForeignAnswer,
    Gone,
    LeaseLost,
    Locked,
    LockLost,
    OutcomeUnknown,
    QuoringError,
    Refused,
    TooLarge,
    Unauthorized,
    Unavailable,
)

__all__ = [
    "AsyncClient",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncRegistration",
    "AsyncTransaction",
    "AsyncWatch",
    "BatchFailed",
    "Cell",
    "Client",
    "Conflict",
    "Deleted",
    "Entry",
    "Event",
    "Forbidden",
    "ForeignAnswer",
    "Gone",
    "Holder",
    "Json",
    "Key",
    "Lease",
    "LeaseInfo",
    "LeaseLost",
    "Lock",
    "LockLost",
    "Locked",
    "Mirror",
    "OutcomeUnknown",
    "QuoringError",
    "Refused",
    "Registration",
    "Result",
    "Row",
    "TooLarge",
    "Transaction",
    "Unauthorized",
    "Unavailable",
    "Value",
    "Watch",
    "ops",
]
