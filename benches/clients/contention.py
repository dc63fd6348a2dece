"""Measures functions that compete for a key or for connections, the manual's job queue, and puts beside a reader."""

import contextlib
import re
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import drivers
from nodes import Cluster
from quoring import Client, ops

CALLERS = 400
BURST = 5000
PROCESSES = 16
WORKERS = 16
JOB_SECONDS = 0.01
INCREMENT = [{"do": "increment", "key": "hot"}]


def start(stack: contextlib.ExitStack, cluster: Cluster, name: str) -> drivers.Driver:
    client = drivers.Driver(name, drivers.commands()[name], drivers.environment())
    stack.callback(client.close)
    client("connect", servers=cluster.urls, timeout=15)
    client("transact", steps=INCREMENT)
    return client


def compete(clients: list[drivers.Driver], callers: int, seconds: float) -> tuple[float, int]:
    """Returns the commits a second, and the failures."""
    began = time.monotonic()
    with ThreadPoolExecutor(len(clients)) as pool:
        crowds = pool.map(lambda client: client("crowd", functions=[INCREMENT] * callers, seconds=seconds), clients)
        calls = [runs for crowd in crowds for caller in crowd for runs in caller]
    return (len(calls) - calls.count(None)) / (time.monotonic() - began), calls.count(None)


def hot_key(cluster: Cluster) -> None:
    print(f"| client | one caller, per second | {CALLERS} callers | one call each | {PROCESSES} processes | failures |")
    for name in drivers.commands():
        with contextlib.ExitStack() as stack:
            clients = [start(stack, cluster, name) for _ in range(PROCESSES)]
            # JavaScript is slow until it is compiled, and each of many rivals would take long to get there.
            for client in clients if name == "javascript" else ():
                compete([client], 1, 2)
            before, burst = compete(clients[:1], 1, 2), compete(clients[:1], CALLERS, 0)
            crowd, between = compete(clients[:1], CALLERS, 6), compete(clients[:1], 1, 2)
            # A caller that starves fails only after its timeout.
            apart, after = compete(clients, 1, 18), compete(clients[:1], 1, 2)
        one, loads = statistics.mean(rate for rate, _ in (before, between, after)), (crowd, burst, apart)
        ratios = " | ".join(f"{rate / one:.2f}" for rate, _ in loads)
        print(f"| {name} | {one:.0f} | {ratios} | {sum(failures for _, failures in loads)} |")


def burst(cluster: Cluster) -> None:
    """Starts functions that share no key, all at once."""
    for name in drivers.commands():
        with contextlib.ExitStack() as stack:
            client, began = start(stack, cluster, name), time.monotonic()
            gets = [[{"do": "get", "key": f"burst/{user}/{part}"} for part in "abc"] for user in range(BURST)]
            calls = [{"steps": [*steps, {"do": "put", "key": steps[0]["key"], "value": ""}]} for steps in gets]
            failures = sum("error" in result for result in client("mix", calls=calls))
        print(f"{name}: {failures} of {BURST} functions fail, in {time.monotonic() - began:.1f} s")


def queue(cluster: Cluster, jobs: int) -> None:
    """One worker does a twentieth of the jobs, in stretches between those of the many workers."""
    recipes: dict[str, Any] = {}
    page = (drivers.ROOT / "docs/guide/recipes.md").read_text()
    exec("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)), recipes)
    counts, seconds = {WORKERS: jobs * 19 // 100, 1: jobs // 100}, {WORKERS: 0.0, 1: 0.0}
    with Client(cluster.urls) as db:
        with ThreadPoolExecutor(WORKERS) as pool:
            list(pool.map(lambda number: recipes["submit"](db, str(number)), range(jobs)))
        for workers, count in [*counts.items()] * 5:
            began = time.monotonic()
            with ThreadPoolExecutor(workers) as pool:
                list(pool.map(lambda _: recipes["work"](db, lambda _: time.sleep(JOB_SECONDS)), range(count)))
            seconds[workers] += time.monotonic() - began
    one, many = (5 * counts[workers] / seconds[workers] for workers in (1, WORKERS))
    print(f"jobs a second: {one:.0f} with one worker, {many:.0f} with {WORKERS}: {many / one:.2f} times as many")


def beside_a_reader(cluster: Cluster, turns: int) -> None:
    latencies: dict[str, list[float]] = {"list": [], "function": []}
    with Client(cluster.urls) as db, contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        db.batch(*(ops.put(f"catalogue/{number}", "x" * 2000) for number in range(500)))
        reader = start(stack, cluster, "python")

        def read(call: str) -> None:
            if call == "function":
                reader("crowd", functions=[[{"do": "list", "prefix": "catalogue/"}]], seconds=2)
                return
            until = time.monotonic() + 2
            while time.monotonic() < until:
                reader("drain_list", prefix="catalogue/")

        for call in [*latencies] * turns:
            reading = pool.submit(read, call)
            while not reading.done():
                began = time.monotonic()
                db.put(f"visits/{began}", "1")
                latencies[call].append(time.monotonic() - began)
            reading.result()
    plain, function = (1000 * statistics.quantiles(it, n=100)[-1] for it in latencies.values())
    print(f"p99 of puts: {plain:.1f} ms beside a list, {function:.1f} beside a function: {function / plain:.2f} times")
