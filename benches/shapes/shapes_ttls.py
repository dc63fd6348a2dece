"""What TTLs cost the requests beside them, a move, and the node when they end."""

import random
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from shapes_node import Node, node, put, wait

USERS = 150_000
SMALL_CACHE = ["--cache", "4MiB"]


def overwrites(binary: Path) -> Iterator[tuple[str, float]]:
    with tempfile.TemporaryDirectory() as directory:
        library, marker = Path(directory, "slow_reads.so"), Path(directory, "slow")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_reads.c")], check=True)
        variables = {"LD_PRELOAD": str(library), "SLOW_READS_WHILE": str(marker)}
        with node(binary, "shards = 1", SMALL_CACHE, variables=variables) as store:
            store.load(put(f"user/{number}", 200) for number in range(USERS))
            store.restart()
            store.call("POST", "/leases?ttl=1h")
            store.rest()
            keys = [f"user/{number}" for number in random.sample(range(USERS), 5_000)]
            gets = store.read_bytes(lambda: store.load({"op": "get", "key": key} for key in keys[:1_000]))
            puts = store.read_bytes(lambda: store.load(put(key, 200) for key in keys[1_000:2_000]))
            yield "bytes that an overwrite reads beside a lease, over a get's", puts / gets
            store.restart()
            marker.touch()
            yield from conditional_puts(store, keys[2_000:])


def conditional_puts(store: Node, keys: list[str]) -> Iterator[tuple[str, float]]:
    waits: list[float] = []
    has_ended = threading.Event()

    def probe() -> None:
        connection = store.connect()
        while not has_ended.wait(0.005):
            asked = time.monotonic()
            connection.request("GET", "/healthz")
            connection.getresponse().read()
            waits.append(time.monotonic() - asked)

    prober = threading.Thread(target=probe)
    prober.start()
    began = time.monotonic()
    for first in range(0, len(keys), 1_000):
        # A condition that fails has read as much as one that holds.
        store.ask("POST", "/batch", [put(key, 200, if_version=0) for key in keys[first : first + 1_000]])
    seconds = time.monotonic() - began
    has_ended.set()
    prober.join()
    yield "3,000 conditional puts with reads of 1 ms, s", seconds
    yield "longest /healthz meanwhile, ms", 1_000 * max(waits)


def move(binary: Path) -> Iterator[tuple[str, float]]:
    with node(binary, 'shards = 1\nreplication = 1\nping_interval = "500ms"') as store:
        # On a slow machine, the heartbeats alone would pass for the removal.
        quiet_share = 0.02 + store.rest()
        store.load(put(f"login/{number}", 20, ttl=f"{86_400 + 2 * number}s") for number in range(200_000))
        store.rest()

        def has_moved() -> bool:
            status = store.call("GET", "/cluster")
            return len({shard["leader"] for shard in status["shards"]} - {None}) == 2 and not status["moves"]

        with node(binary, join=store):
            wait("no shard moved", has_moved)
            moved = busy = time.monotonic()
            # The removal begins once the old replica is dropped, so a quiet node may still have it ahead.
            while time.monotonic() < min(busy + 20, moved + 480):
                before = store.cpu_seconds()
                time.sleep(2)
                busy = time.monotonic() if store.cpu_seconds() - before > 2 * quiet_share else busy
            yield "removing a moved half of 200,000 keys with spread TTLs, s", busy - moved


def expiry_cost(binary: Path, partitioner: str) -> float:
    with node(binary, f'shards = 1\npartitioner = "{partitioner}"') as store:
        end = time.time() + 25
        expires_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(end))
        store.load(put(f"sessions/{number}", 20, expires_at=expires_at) for number in range(300_000))
        time.sleep(max(end - 1 - time.time(), 0))
        before = store.cpu_seconds()
        time.sleep(4)
        store.rest(120)
        return store.cpu_seconds() - before


def expiries(binary: Path) -> Iterator[tuple[str, float]]:
    ratio = expiry_cost(binary, "ordered") / expiry_cost(binary, "xxh3")
    yield "CPU of 300,000 keys that expire together: ordered over xxh3", ratio
