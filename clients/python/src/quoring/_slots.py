"""Slots, which keep the idempotency keys that a client makes up from filling the records of shards.

A shard keeps only the newest answer of each slot, and refuses an older call. A slot therefore serves one call at a
time, and serves another only after a definite answer. The key of a call names its slot, so that a repeat with that key
finds the record from any process.
"""

from __future__ import annotations

import os
import re
from collections import deque
from dataclasses import dataclass

from ._runtime import Response

SLOT_HEADER = "Quoring-Slot"
MAX_NUMBER = 1_000_000_000
MAX_FREE_SLOTS = 4096

_KEY = re.compile(r"slot:([0-9a-f]{32}:([1-9][0-9]{0,9})):.+").fullmatch


@dataclass(slots=True)
class Slot:
    name: str
    pid: int
    """The process that may use the slot. A forked child would repeat the numbers of its parent."""
    number: int = 0

    def next_key(self) -> str:
        self.number += 1
        return f"slot:{self.name}:{self.number}:{os.urandom(16).hex()}"


def slot_headers(key: str) -> dict[str, str]:
    """Returns the header for the slot that the key of a cell's write names, if it names one."""
    found = _KEY(key)
    return {SLOT_HEADER: found[1]} if found and int(found[2]) <= MAX_NUMBER else {}


class Slots:
    """The free slots of a client. Each step on a deque is atomic, so threads need no lock."""

    def __init__(self) -> None:
        self._is_offered = False
        self._free: deque[Slot] = deque(maxlen=MAX_FREE_SLOTS)

    def note(self, response: Response, is_in_slot: bool) -> None:
        """Learns from the answer to a write whether the cluster offers slots."""
        if response.status < 300 and response.headers.get(SLOT_HEADER) == "offered":
            self._is_offered = True
        elif response.status == 503 and is_in_slot:
            # The slot itself may be what the node cannot serve.
            self._is_offered = False

    def take(self) -> Slot | None:
        """Returns a slot for one call, if the cluster offers slots."""
        if not self._is_offered:
            return None
        pid = os.getpid()
        try:
            while (slot := self._free.pop()).pid != pid:
                pass
        except IndexError:
            return Slot(os.urandom(16).hex(), pid)
        return slot

    def forget(self) -> None:
        """Drops the free slots, because a copy of this process uses them, too."""
        self._free.clear()

    def give_back(self, slot: Slot | None) -> None:
        """Frees the slot of a call that has a definite answer. Any other call may be repeated, and needs its record."""
        if slot and slot.number < MAX_NUMBER:
            self._free.append(slot)
