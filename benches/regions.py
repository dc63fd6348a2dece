"""Measures a cluster across three regions, as root: python3 benches/regions.py BINARY [OTHER_BINARY]

Each of east, west and far has two nodes, in a network namespace. The round trips are 30 ms between east and west, 70 ms
between east and far, and 100 ms between west and far. The application runs in east, which is the home if the binary
knows `home_zones`. The cluster starts with one shard for each node, and keeps the defaults otherwise.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import http.client
import itertools
import json
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from folder import ANSWER_SECONDS, Failure
from regions_network import (
    BETWEEN_REGIONS,
    MACHINES,
    OUTSIDE,
    REGIONS,
    ROUND_TRIP_MS,
    Link,
    Network,
    Unavailable,
    address,
    links_of,
)

PORT = 8080
HOME, NEAREST, FAR = REGIONS
ROUND_TRIP = ROUND_TRIP_MS[HOME, NEAREST]

# The first three nodes, one in each region, are the coordinators.
NODES = {f"{region}{machine}": address(region, machine) for machine in MACHINES for region in REGIONS}
SHARDS = len(NODES)

# Leaders may wait five minutes before they return to a home that has failed repeatedly.
SETTLE_SECONDS = 420
QUIET_SECONDS = 4

# A transaction releases its locks after it has answered, and the next one must not wait for them.
UNLOCK_SECONDS = 0.5

IMPATIENT_SECONDS = 0.5
WRITERS = 8
VALUE_BYTES = 16_000
MISSED_BYTES = 10_000_000

CUTS: dict[str, list[Link]] = {
    "the home": links_of(HOME),
    "the far region": links_of(FAR),
    "the pair east and west": [(HOME, NEAREST), (NEAREST, HOME)],
    "the pair west and far": [(NEAREST, FAR), (FAR, NEAREST)],
    "packets from east to west": [(HOME, NEAREST)],
    "packets from the home": [(HOME, NEAREST), (HOME, FAR)],
    "packets to the home": [(NEAREST, HOME), (FAR, HOME)],
}

# Each row of the table is a name and a figure.
Rows = Iterator[tuple[str, str]]


class Client:
    """One connection to a node, from the place of the thread that uses it."""

    def __init__(self, node: str, timeout: float = ANSWER_SECONDS) -> None:
        self.connection = http.client.HTTPConnection(NODES[node], PORT, timeout=timeout)

    def ask(self, method: str, target: str, body: str | bytes | None = None) -> bytes:
        try:
            self.connection.request(method, target, body.encode() if isinstance(body, str) else body)
            response = self.connection.getresponse()
            answer = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Failure(f"{method} {target}: {error}") from error
        if response.status not in (200, 201):
            raise Failure(f"{method} {target}: {response.status} {answer.decode()}")
        return answer

    def get(self, target: str) -> dict[str, Any]:
        return dict(json.loads(self.ask("GET", target)))

    def millis(self, method: str, target: str, body: str | None = None) -> float:
        begun = time.monotonic()
        self.ask(method, target, body)
        return 1000 * (time.monotonic() - begun)

    def one_for_each_shard(self, draw: Callable[[], str], row_prefix: str = "") -> list[str]:
        names: dict[int, str] = {}
        count = len(self.get("/cluster")["shards"])
        while len(names) < count:
            name = draw()
            names[self.get(f"/ring?row={row_prefix}{name}")["shard"]] = name
        return list(names.values())

    def keys(self) -> list[str]:
        return self.one_for_each_shard(lambda: os.urandom(6).hex())


@dataclass
class Cluster:
    binary: Path
    root: Path
    network: Network
    has_home: bool = False

    def command(self, *words: str, node: str = f"{HOME}1") -> None:
        command = [str(self.binary), *words, f"--server={NODES[node]}:{PORT}"]
        done = subprocess.run(command, cwd=self.root, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if done.returncode != 0:
            raise Failure(f"quoring {' '.join(words)}: {done.stdout}{done.stderr}")

    def require_settled(self) -> None:
        state = Client(f"{HOME}1").get("/cluster")
        zones = {worker["id"]: worker["zone"] for worker in state["workers"] if worker["active"] and worker["holds"]}
        if len(zones) < len(NODES) or state["moves"]:
            raise Failure(f"the workers {list(zones)} hold replicas, and the moves are {state['moves']}")
        for shard in state["shards"]:
            voters, leader = shard["voters"] or [], shard["leader"]
            is_spread = sorted(zones[voter] for voter in voters) == sorted(REGIONS)
            is_placed = sorted(voters) == sorted(shard["replicas"]) and leader == shard["replicas"][0]
            if not is_spread or not is_placed or (self.has_home and zones[leader] != HOME):
                raise Failure(f"a shard is not in its place: {shard}")

    def settle(self) -> None:
        """Waits until each shard has had a replica in each region, and its preferred leader, for some seconds."""
        begun = unsettled_at = time.monotonic()
        while time.monotonic() < unsettled_at + QUIET_SECONDS:
            try:
                self.require_settled()
            except Failure as failure:
                unsettled_at = time.monotonic()
                if unsettled_at > begun + SETTLE_SECONDS:
                    raise Failure(f"the cluster has not settled in {SETTLE_SECONDS} s: {failure}") from failure
            time.sleep(0.5)

    def catch_up(self) -> None:
        self.settle()
        for node in NODES:
            self.command("health", "--check=caught-up", f"--wait={SETTLE_SECONDS}s", node=node)


@contextlib.contextmanager
def started(binary: Path, logs: Path | None) -> Iterator[Cluster]:
    """Yields a settled cluster, and keeps this thread in the home meanwhile."""
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quoring-regions-")))
        (root / "cluster.toml").write_text(f"[cluster]\nshards = {SHARDS}\n")
        cluster = Cluster(binary.resolve(), root, stack.enter_context(Network()))
        coordinators = ",".join(f"{NODES[f'{region}1']}:{PORT}" for region in REGIONS)
        for node, host in NODES.items():
            zone, role = node[:-1], "peers" if node.endswith("1") else "join"
            flags = [f"--listen={host}", f"--id={node}", f"--zone={zone}", f"--{role}={coordinators}"]
            flags.append(f"--log-file={(logs or root).resolve() / f'{binary.name}-{node}.log'}")
            with cluster.network.inside(zone):
                command = [str(cluster.binary), "serve", str(PORT), node, *flags]
                process = subprocess.Popen(command, cwd=root, stdout=subprocess.DEVNULL)
            stack.callback(stack.enter_context(process).kill)
        stack.enter_context(cluster.network.inside(HOME))
        cluster.settle()
        cluster.has_home = "home_zones" in Client(f"{HOME}1").get("/cluster/settings")
        if cluster.has_home:
            cluster.command("settings", "set", f"home_zones={json.dumps([HOME, NEAREST])}")
            cluster.settle()
        else:
            print(f"{binary} does not know home_zones, so its cluster has no home", file=sys.stderr)
        yield cluster


def in_round_trips(millis: float) -> str:
    return f"{millis / ROUND_TRIP:.2f} ({millis:.1f} ms)"


def latency(cluster: Cluster, args: argparse.Namespace) -> Rows:
    def slowest(client: Client, method: str, targets: list[str], body: str | None = None) -> float:
        turns = [[client.millis(method, target, body) for target in targets] for _ in range(args.samples)]
        return max(statistics.median(map(float, times)) for times in zip(*turns, strict=True))

    def handshake() -> float:
        begun = time.monotonic()
        with socket.create_connection((NODES[f"{NEAREST}1"], PORT)):
            return 1000 * (time.monotonic() - begun)

    def transact() -> float:
        time.sleep(UNLOCK_SECONDS)
        return client.millis("POST", "/txn", json.dumps({"then": [{"op": "put", "key": k, "value": k} for k in keys]}))

    client = Client(f"{HOME}1")
    keys = client.keys()
    cells = [f"/kv/{key}" for key in keys]
    leases = client.one_for_each_shard(lambda: json.loads(client.ask("POST", "/leases?ttl=10m"))["id"], "lease/")
    control = statistics.median(handshake() for _ in range(args.samples))
    yield f"a bare TCP handshake with west, in round trips of {ROUND_TRIP} ms", in_round_trips(control)
    yield "slowest shard's put", in_round_trips(slowest(client, "PUT", cells, "x" * 256))
    yield "slowest shard's get", in_round_trips(slowest(client, "GET", cells))
    renewals = [f"/leases/{lease}?ttl=10m" for lease in leases]
    yield "slowest shard's lease renewal", in_round_trips(slowest(client, "PATCH", renewals))
    yield "a transaction on all shards", in_round_trips(statistics.median(transact() for _ in range(args.samples)))
    stale, medians = [f"{cell}?consistency=stale" for cell in cells], []
    for node in NODES:
        with cluster.network.inside(node[:-1]):
            medians.append(slowest(Client(node), "GET", stale))
    yield "stale get in the client's region, slowest node and shard", f"{max(medians):.1f} ms"


def pauses_of_one_cut(cluster: Cluster, keys: list[str], timeouts: list[float]) -> list[float]:
    """Returns for each timeout the longest time without an acknowledged put, among writers in west."""
    stop = threading.Event()
    acknowledged: dict[tuple[float, str], list[float]] = {writer: [] for writer in itertools.product(timeouts, keys)}

    def write(timeout: float, key: str) -> None:
        client = Client(f"{NEAREST}1", timeout)
        while not stop.wait(0.02):
            with contextlib.suppress(Failure):
                client.ask("PUT", f"/kv/{key}", "x")
                acknowledged[timeout, key].append(time.monotonic())

    def wait_for_all(after: float) -> None:
        while not all(times and times[-1] > after for times in acknowledged.values()):
            if time.monotonic() > after + SETTLE_SECONDS:
                raise Failure(f"a shard has accepted no write for {SETTLE_SECONDS} s")
            time.sleep(0.1)

    with cluster.network.inside(NEAREST), concurrent.futures.ThreadPoolExecutor(len(acknowledged)) as pool:
        try:
            for writer in acknowledged:
                pool.submit(write, *writer)
            wait_for_all(time.monotonic() + 1)
            with cluster.network.cut(links_of(HOME)):
                # A second pause may follow the first, when the coordinators have a new leader that moves others.
                wait_for_all(time.monotonic() + 15)
        finally:
            stop.set()
    longest: dict[float, float] = collections.defaultdict(float)
    for (timeout, _), times in acknowledged.items():
        longest[timeout] = max(longest[timeout], *(later - earlier for earlier, later in itertools.pairwise(times)))
    return [longest[timeout] for timeout in timeouts]


def pause(cluster: Cluster, args: argparse.Namespace) -> Rows:
    writers = {f"repeats after {IMPATIENT_SECONDS} s": IMPATIENT_SECONDS, "awaits each answer": ANSWER_SECONDS}
    keys, cuts = Client(f"{HOME}1").keys(), []
    for _ in range(args.cuts):
        cluster.catch_up()
        cuts.append(pauses_of_one_cut(cluster, keys, list(writers.values())))
    for writer, seconds in zip(writers, zip(*cuts, strict=True), strict=True):
        figure = f"{statistics.median(seconds):.1f} s (at most {max(seconds):.1f})"
        yield f"pause when the home is cut off, for a writer that {writer}", figure


def store(total_bytes: int, value: Callable[[], bytes]) -> int:
    """Puts values under new keys at the nodes of the home, and returns their bytes."""

    def write(number: int) -> int:
        client, written = Client(f"{HOME}{MACHINES[number % len(MACHINES)]}"), 0
        while written < total_bytes / WRITERS:
            body = value()
            client.ask("PUT", f"/kv/{os.urandom(8).hex()}", body)
            written += len(body)
        return written

    with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        return sum(pool.map(write, range(WRITERS)))


def noise() -> bytes:
    """Returns a value that does not compress, so that compression cannot hide a needless copy."""
    return os.urandom(VALUE_BYTES)


def away(cluster: Cluster, args: argparse.Namespace) -> Rows:
    stored = store(args.stored_mb * 1_000_000, noise)
    cluster.catch_up()
    inward = [(HOME, FAR), (NEAREST, FAR)]
    with cluster.network.cut(links_of(FAR)):
        returns_at, before = time.monotonic() + args.away, cluster.network.bytes_over(inward)
        # Without a home, some shards must first elect a leader.
        time.sleep(15)
        missed = store(MISSED_BYTES, noise)
        time.sleep(max(0, returns_at - time.monotonic()))
    cluster.catch_up()
    received = cluster.network.bytes_over(inward) - before
    name = f"bytes to a region after {args.away} s away, over the {MISSED_BYTES / 1e6:.0f} MB that it has missed"
    yield name, f"{received / missed:.2f} ({received / 1e6:.1f} MB; {(stored + missed) / 1e6:.0f} MB are stored)"


def order(size: int) -> bytes:
    """Returns JSON of about this size, with repeated names and random numbers."""
    lines: list[str] = []
    while sum(map(len, lines)) < size:
        product, state = f"article-{random.randrange(500)}", random.choice(["ordered", "packed", "delivered"])
        lines.append(json.dumps({"product": product, "quantity": random.randint(1, 20), "status": state}))
    return f"[{','.join(lines)}]".encode()


def traffic(cluster: Cluster, _: argparse.Namespace) -> Rows:
    def ratio(size: int) -> str:
        before = cluster.network.bytes_over(BETWEEN_REGIONS)
        written = store(2000 * size, lambda: order(size))
        # The far region gets the last entries after their acknowledgement.
        time.sleep(1)
        return f"{(cluster.network.bytes_over(BETWEEN_REGIONS) - before) / written:.2f}"

    for size in VALUE_BYTES, 1000:
        yield f"bytes between regions for each byte of JSON, in values of {size // 1000} kB", ratio(size)


def check(cluster: Cluster, args: argparse.Namespace) -> Rows:
    """The checker reaches all nodes throughout, so it also asks the leaders that are cut off."""
    servers = ",".join(f"{host}:{PORT}" for host in NODES.values())
    command = [str(cluster.binary), "check", "--json", f"--server={servers}", f"--duration={2 * args.cut_seconds}s"]
    for name, links in CUTS.items():
        cluster.catch_up()
        with cluster.network.inside(OUTSIDE), subprocess.Popen(command, stdout=subprocess.PIPE) as checker:
            time.sleep(args.cut_seconds / 3)
            with cluster.network.cut(links):
                time.sleep(args.cut_seconds)
            output = checker.communicate()[0].decode()
        if checker.returncode != 0:
            raise Failure(f"without {name}, quoring check has ended with {checker.returncode}: {output}")
        report = json.loads(output)
        verdicts = [part["verdict"] for part in (report, report["transactions"], report["watches"], report["locks"])]
        yield f"quoring check without {name}", f"{', '.join(verdicts)}; {report['operations']['writes']} writes"


MEASUREMENTS = {measure.__name__: measure for measure in (latency, pause, away, traffic, check)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", type=Path)
    parser.add_argument("--only", nargs="+", choices=MEASUREMENTS, help="by default, all but check")
    parser.add_argument("--samples", type=int, default=21, help="requests behind each median of latency")
    parser.add_argument("--cuts", type=int, default=3, help="how often pause cuts the home off")
    parser.add_argument("--away", type=int, default=300, help="seconds for which away cuts a region off")
    parser.add_argument("--stored-mb", type=int, default=50, help="what away stores before")
    parser.add_argument("--cut-seconds", type=int, default=15, help="the length of each cut in check")
    parser.add_argument("--logs", type=Path, help="a directory that keeps the logs of the nodes")
    args = parser.parse_args()
    table: dict[str, list[str]] = collections.defaultdict(list)
    try:
        for name in args.only or [name for name in MEASUREMENTS if name != "check"]:
            for binary in args.binaries:
                with started(binary, args.logs) as cluster:
                    for row, figure in MEASUREMENTS[name](cluster, args):
                        print(f"{binary}: {row}: {figure}", file=sys.stderr)
                        table[row].append(figure)
    except (Failure, Unavailable) as failure:
        sys.exit(f"regions.py: {failure}")
    print(f"| measure | {' | '.join(map(str, args.binaries))} |\n|{'---|' * (len(args.binaries) + 1)}")
    for row, figures in table.items():
        print(f"| {row} | {' | '.join(figures)} |")


if __name__ == "__main__":
    main()
