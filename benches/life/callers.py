"""The loaders, and the bystander that should notice nothing."""

import base64
import collections
import json
import random
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from machines import ask
from quoring import Client, QuoringError, Transaction

BATCH_BYTES = 2_000_000
BATCH_KEYS = 5000
BATCH_ATTEMPTS = 100
FOLDERS = 10
# LZ4 cannot compress this text, and zstd saves a quarter of it.
NOISE = base64.b64encode(random.Random(1).randbytes(48 << 20))


def key(number: int) -> str:
    return f"data/{number % FOLDERS}/{number:09}"


class Loader:
    def __init__(self, value_bytes: int, threads: int) -> None:
        self.value_bytes, self.threads = value_bytes, threads
        self.refusals: collections.Counter[int] = collections.Counter()

    def value(self, number: int) -> bytes:
        start = number * 2_654_435_761 % (len(NOISE) - self.value_bytes)
        return NOISE[start : start + self.value_bytes]

    def load(self, ports: list[int], numbers: Sequence[int]) -> None:
        size = min(BATCH_KEYS, BATCH_BYTES // self.value_bytes)
        batches = (numbers[first : first + size] for first in range(0, len(numbers), size))
        with ThreadPoolExecutor(self.threads) as pool:
            list(pool.map(lambda batch: self.send(random.choice(ports), batch), batches))

    def send(self, port: int, numbers: Sequence[int]) -> None:
        for _ in range(BATCH_ATTEMPTS):
            puts = (b'{"op":"put","key":"%s","value":"%s"}' % (key(it).encode(), self.value(it)) for it in numbers)
            status, body = ask(port, "POST", "/batch", b"[%s]" % b",".join(puts))
            statuses = [it["status"] for it in json.loads(body)] if status // 100 == 2 else [status] * len(numbers)
            numbers = [number for number, status in zip(numbers, statuses, strict=True) if status != 200]
            if not numbers:
                return
            self.refusals[max(statuses)] += 1
            time.sleep(1)
        raise RuntimeError(f"a batch keeps failing: {self.refusals}")


class Call(NamedTuple):
    kind: str
    began: float
    seconds: float
    has_failed: bool


def book(tx: Transaction) -> None:
    if len(tx.list("room/7/")) < 5:
        tx.put("room/7/ann", "booked")


class Bystander:
    """Makes each of four calls up to ten times a second. Only the booking function has a client's retries."""

    def __init__(self, port: int) -> None:
        self.calls: list[Call] = []
        self.stopped = threading.Event()
        self.client = Client(f"http://127.0.0.1:{port}")
        self.port = port
        kinds: dict[str, Callable[[], str | None]] = {
            "put": lambda: self.ask("PUT", f"/kv/own/{random.randrange(50)}", b"x"),
            "get": lambda: self.ask("GET", f"/kv/own/{random.randrange(50)}"),
            "list": lambda: self.ask("GET", "/kv?prefix=own/&order=name&limit=50"),
            "book": self.book,
        }
        self.threads = [threading.Thread(target=self.repeat, args=it, daemon=True) for it in kinds.items()]
        for thread in self.threads:
            thread.start()

    def ask(self, method: str, path: str, body: bytes | None = None) -> str | None:
        """Returns the reason of a failure."""
        status, answer = ask(self.port, method, path, body)
        return None if status in (200, 404) else f"{status} {answer!r}"

    def book(self) -> str | None:
        try:
            self.client.transact(book)
        except QuoringError as error:
            return repr(error)
        return None

    def repeat(self, kind: str, call: Callable[[], str | None]) -> None:
        while not self.stopped.wait(0.1):
            began = time.monotonic()
            if failure := call():
                print(f"a {kind} has failed after {time.monotonic() - began:.1f} s: {failure}", file=sys.stderr)
            self.calls.append(Call(kind, began, time.monotonic() - began, bool(failure)))

    def between(self, start: float, end: float) -> list[Call]:
        return [call for call in self.calls if start <= call.began < end]

    def stop(self) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        self.client.close()
