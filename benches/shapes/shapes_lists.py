"""What lists, deletes and misses cost beside large values, other keys, many shards and a queue."""

import functools
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from shapes_node import Node, node, put

NDJSON = "application/x-ndjson"
PREFIX_KEYS = 5_000
# A prefix can be deleted only once, so each sample of a delete has its own.
PREFIXES = ("app/", "bin/", "cfg/")


def stream(store: Node, path: str, keys: int) -> None:
    if store.ask("GET", path, accept=NDJSON)[1].count(b"\n") != keys + 1:
        raise RuntimeError(f"{path} is incomplete")


def delete(store: Node, prefix: str) -> None:
    cursor = store.call("DELETE", f"/kv?prefix={prefix}")["next"]
    while cursor:
        cursor = store.call("DELETE", f"/kv?prefix={prefix}&cursor={cursor}")["next"]


def names_share(binary: Path, count: int, value_bytes: int) -> float:
    with node(binary, flags=["--cache", "16MiB"]) as store:
        store.load((put(f"images/{number}", value_bytes) for number in range(count)), (2 << 20) // value_bytes)
        store.restart()
        store.rest()
        return min(store.read_bytes(lambda: store.pages("/kv?limit=1000")) for _ in range(2)) / (count * value_bytes)


def names(binary: Path) -> Iterator[tuple[str, float]]:
    yield "bytes that a list of names reads, over those of values of 256 KiB", names_share(binary, 800, 256 << 10)
    yield "the same for values of 4 KiB", names_share(binary, 40_000, 4 << 10)


def prefixes(binary: Path) -> Iterator[tuple[str, float]]:
    with node(binary) as store:
        export = [str(binary.resolve()), "export", "--prefix=app/", f"--server=127.0.0.1:{store.port}"]
        jobs: dict[str, Callable[[], object]] = {
            "list": lambda: store.pages("/kv?prefix=app/&limit=1000"),
            "list with limit=100": lambda: store.pages("/kv?prefix=app/&limit=100"),
            "stream": lambda: stream(store, "/kv?prefix=app/&values=true", PREFIX_KEYS),
            "export": lambda: subprocess.run(export, check=True, capture_output=True, cwd=store.home),
        }
        costs: list[dict[str, float]] = []
        for others in range(35_000), range(35_000, 485_000):
            store.load(put(f"{prefix}{number}") for prefix in PREFIXES for number in range(PREFIX_KEYS))
            store.load(put(f"other/{number}") for number in others)
            store.restart()
            costs.append({name: store.cost(job) for name, job in jobs.items()})
            costs[-1]["delete"] = min(store.cost(functools.partial(delete, store, prefix), 1) for prefix in PREFIXES)
        for name, before in costs[0].items():
            yield f"CPU of a job on a prefix, when its table grows tenfold: {name}", costs[1][name] / before


def shard_costs(binary: Path, shards: int) -> dict[str, float]:
    with node(binary, f"shards = {shards}\nauto_shards = false") as store:
        store.load((put(f"app/{number}") for number in range(100_000)), 10_000)

        def miss(table: str) -> None:
            for number in range(1_000):
                store.ask("GET", f"/data/{table}/nobody{number}/c")

        return {
            "a stream by name": store.cost(lambda: stream(store, "/kv?order=name", 100_000)),
            "a list by name in pages of 10,000": store.cost(lambda: store.pages("/kv?order=name&limit=10000")),
            "a list by name in pages of 1,000": store.cost(lambda: store.pages("/kv?order=name&limit=1000")),
            "misses": store.cost(lambda: miss("empty")) / store.cost(lambda: miss("kv")),
            "a delete by prefix": store.cost(lambda: delete(store, "app/"), 1),
        }


def shards(binary: Path) -> Iterator[tuple[str, float]]:
    few, many = shard_costs(binary, 3), shard_costs(binary, 300)
    yield "CPU of a 404 in an empty table, over one in a full table, at 300 shards", many.pop("misses")
    for name, cost in many.items():
        yield f"CPU of {name}: 300 shards over 3", cost / few[name]


def queue(binary: Path) -> Iterator[tuple[str, float]]:
    with node(binary, "shards = 1") as store:
        store.load(put(f"user/{number}", 1_000) for number in range(200_000))
        store.restart()
        store.rest()
        before = store.io_bytes("wchar")
        for first in range(0, 60_000, 100):
            done = [{"op": "delete", "key": f"jobs/{number:08}"} for number in range(max(first - 100, 0), first)]
            store.write([put(f"jobs/{number:08}") for number in range(first, first + 100)] + done)
            store.call("GET", "/kv?prefix=jobs/&order=name&limit=10")
            time.sleep(0.04)
        store.rest()
        yield "MB that 60,000 jobs of a queue write beside 200 MB", (store.io_bytes("wchar") - before) / 1e6
