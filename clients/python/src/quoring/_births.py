"""The births of writes, by which a shard refuses a retry whose idempotency record it may have dropped.

Any birth is safe if all attempts have the same one. A birth far from the cluster's time is only refused, so the client
asks a node for that time, and otherwise goes by its own clock. A key that the client makes up ends with its birth, so
that a repeat with that key has the same birth in any process. For a key of the caller's, the client remembers the birth
while the outcome is unknown.
"""

from __future__ import annotations

import contextlib
import math
import re
import time
from collections import OrderedDict

from ._runtime import clock

BIRTH_HEADER = "Quoring-Birth"
TIME_HEADER = "Quoring-Time"
KEY_SUFFIX = ";birth="
TIME_PATIENCE_SECONDS = 1.0
"""How long a write waits for a node to tell the time."""
TIME_MEMORY_SECONDS = 600.0
MAX_DRIFT_SECONDS = 0.5
"""The most that this machine's two clocks may drift apart. More shows a snapshot or a set clock."""
MAX_KEPT_BIRTHS = 4096

Scope = tuple[str, str, str]
"""A write's method, path and key, which together name its idempotency record."""

_is_time = re.compile(r"[0-9]{13}").fullmatch


def birth_in(key: str) -> str | None:
    """Returns the birth that a key names."""
    _, suffix, birth = key.rpartition(KEY_SUFFIX)
    return birth if suffix and _is_time(birth) else None


class ClusterTime:
    """What a client knows of the cluster's time. It is replaced as one tuple, so threads need no lock."""

    def __init__(self) -> None:
        self._reading = (0.0, 0.0, -math.inf)
        """How far the cluster is ahead of the wall clock, and both of this machine's clocks at that moment."""

    def note(self, told: str) -> None:
        """Learns from the header of a response, which may be empty."""
        if _is_time(told):
            wall = time.time()
            self._reading = (int(told) / 1000 - wall, wall, clock())

    def note_asked(self) -> None:
        """Spares the next writes the question, which an older node or a proxy may never answer."""
        if not self.is_known():
            self._reading = (self._reading[0], time.time(), clock())

    def is_known(self) -> bool:
        _, wall, at = self._reading
        age = clock() - at
        return age < TIME_MEMORY_SECONDS and abs(time.time() - wall - age) <= MAX_DRIFT_SECONDS

    def birth(self) -> str:
        return f"{int((time.time() + self._reading[0]) * 1000):013}"


class KeptBirths:
    """The births of the newest writes in doubt. Each step on the dictionary is atomic, so threads need no lock."""

    def __init__(self) -> None:
        self._births: OrderedDict[Scope, str] = OrderedDict()

    def get(self, scope: Scope) -> str | None:
        return self._births.get(scope)

    def keep(self, scope: Scope, birth: str | None) -> None:
        if birth and not birth_in(scope[2]):
            self._births.setdefault(scope, birth)
            if len(self._births) > MAX_KEPT_BIRTHS:
                with contextlib.suppress(KeyError):
                    self._births.popitem(last=False)

    def drop(self, scope: Scope) -> None:
        """Frees the key of a decided write, which may name a new write once its record has expired."""
        self._births.pop(scope, None)
