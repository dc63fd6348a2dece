"""Compares the rates of builds, side by side: python3 benches/builds.py FIRST OTHER…

Each binary runs three nodes with three shards, and the clusters take turns in alternating order. The first binary sends
all loads, so that only the servers differ. Unlike `cargo bench`, this needs no further build.
"""

import argparse
import contextlib
import json
import statistics
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

from idle import READY_SECONDS, cluster, free_ports, processor_seconds

SHARDS = 3
ZONES = ["east", "west", "far"]


def get(port: int, path: str) -> dict[str, Any]:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=READY_SECONDS) as response:
        return dict(json.load(response))


def name_home(binary: Path, port: int) -> None:
    """Makes the first zone the home, and waits until it leads all shards."""
    if "home_zones" not in get(port, "/cluster/settings"):
        print(f"{binary} does not know home_zones, so its cluster has no home")
        return
    command = [str(binary.resolve()), "settings", "set", f'home_zones=["{ZONES[0]}"]', f"--server=127.0.0.1:{port}"]
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    deadline = time.monotonic() + READY_SECONDS
    while not any(it["zone"] == ZONES[0] and it["leads"] == SHARDS for it in get(port, "/cluster")["workers"]):
        if time.monotonic() > deadline:
            raise SystemExit(f"the home does not lead all shards after {READY_SECONDS} s")
        time.sleep(0.2)


def load(sender: Path, ports: list[int], *words: str) -> None:
    servers = ",".join(f"http://127.0.0.1:{port}" for port in ports)
    command = [str(sender.resolve()), "bench", *words, f"--server={servers}", "--connections=64"]
    # An older binary would read the clone's cluster.toml, and refuse the keys that it does not know.
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=directory)


def turn(sender: Path, ports: list[int], pids: list[int], request: str, millis: int) -> tuple[float, float]:
    """Returns the requests per second, and the CPU time of all nodes per request in µs."""
    with tempfile.TemporaryDirectory() as directory:
        result, before = Path(directory, "result.json"), sum(map(processor_seconds, pids))
        load(sender, ports, *request.split(), f"--duration={millis}ms", "--warmup=0s", f"--json={result}")
        run = json.loads(result.read_text())["run"]
    if run["failed"]:
        raise SystemExit(f"{run['failed']} requests have failed")
    count = int(run["total"]["ops"])
    return count * 1000 / millis, (sum(map(processor_seconds, pids)) - before) * 1e6 / count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", type=Path)
    parser.add_argument("--turns", type=int, default=15)
    parser.add_argument("--millis", type=int, default=1500, help="the length of a turn")
    # The gets come first: after the puts, a faster build would have more data to search.
    parser.add_argument("--loads", nargs="+", default=["get", "put"], help="such as 'txn --client=rust'")
    parser.add_argument("--zones", action="store_true", help="give each node a zone of its own")
    parser.add_argument("--home", action="store_true", help="likewise, and let the first zone lead all shards")
    args = parser.parse_args()
    sender, clusters, zones = args.binaries[0], [], ZONES if args.zones or args.home else None
    with contextlib.ExitStack() as stack:
        for binary in args.binaries:
            ports = free_ports()
            clusters.append((ports, stack.enter_context(cluster(binary, SHARDS, ports, zones))))
            if args.home:
                name_home(binary, ports[0])
            load(sender, ports, "--load")
        for request in args.loads:
            results: list[list[tuple[float, float]]] = [[] for _ in clusters]
            for number in range(args.turns):
                for index in sorted(range(len(clusters)), reverse=number % 2 == 1):
                    results[index].append(turn(sender, *clusters[index], request, args.millis))
            for binary, turns in zip(args.binaries, results, strict=True):
                rate, cost = map(statistics.median, zip(*turns, strict=True))
                ratios = [own[0] / first[0] for own, first in zip(turns, results[0], strict=True)]
                ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                print(f"{binary}, {request}: {rate:,.0f}/s, {cost:.0f} µs of CPU each, ratio {ratio}", flush=True)


if __name__ == "__main__":
    main()
