"""Measures what one folder of ten keys costs as the shards grow in number: python3 benches/folder.py BINARY

Times are the processor time of all three nodes, less what the idle nodes used just before. The mean latency of
one client follows in brackets.
"""

import argparse
import contextlib
import functools
import http.client
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from idle import NODES, READY_SECONDS, free_ports, processor_seconds, wait_until_ready

KEYS = [f"app/{number}" for number in range(10)]
PUTS = [{"op": "put", "key": key, "value": "x" * 32} for key in KEYS]
LIST = {"op": "list", "prefix": "app/"}
IDLE_WATCHES = 40
PUTS_PER_SHARD = 4
ANSWER_SECONDS = 60

# A node follows a folder for 10 s after its last watcher has left.
LINGER_SECONDS = 11

# Beyond 16 watched prefixes, a node has more rows logged, which has another cost. Each node stays below that.
MOST_OPENINGS = 10 * NODES

# The idle cost has settled once two successive measurements differ by at most this part, or this share of a core.
SETTLED_PART = 0.15
SETTLED_SHARE = 0.005
SETTLE_TRIES = 8

# The most shards that a new cluster can have.
MOST_SHARDS = 4096


class Failure(Exception):
    """The cluster did not do what was asked."""


@dataclass
class Cluster:
    pids: list[int]
    connections: list[http.client.HTTPConnection]

    def ask(
        self, turn: int, method: str, target: str, body: str | None = None, headers: dict[str, str] | None = None
    ) -> bytes:
        """Sends a request to the node whose turn it is, so that the place of a leader does not matter."""
        connection = self.connections[turn % NODES]
        connection.request(method, target, body, headers or {})
        response = connection.getresponse()
        answer = response.read()
        if response.status != 200:
            raise Failure(f"{method} {target}: {response.status} {answer.decode()}")
        return answer

    def transact(self, turn: int, operations: list[dict[str, str]], *conditions: dict[str, str]) -> dict[str, Any]:
        """Sends a transaction with the headers of Quoring's clients, and returns its first result."""
        headers = {"prefer": "handling=strict"}
        if any(operation["op"] == "put" for operation in operations):
            headers = {"prefer": "handling=strict, random-key", "idempotency-key": uuid.uuid4().hex}
        body = json.dumps({"if": conditions, "then": operations})
        return dict(json.loads(self.ask(turn, "POST", "/txn", body, headers))["results"][0])

    def reconnect(self) -> None:
        """Replaces the connections, as a node closes those that stay idle."""
        for connection in self.connections:
            connection.close()
            connection.connect()

    def watch(self, turn: int, prefix: str) -> socket.socket:
        """Opens a stream of events, and returns it once it is synced."""
        stream = socket.create_connection(("127.0.0.1", self.connections[turn % NODES].port), ANSWER_SECONDS)
        head = f"GET /watch/kv?prefix={prefix} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n"
        # With this, a refusal ends the stream.
        stream.sendall(f"{head}connection: close\r\n\r\n".encode())
        read_until(stream, b"event: synced")
        return stream

    def used(self) -> float:
        return sum(map(processor_seconds, self.pids))

    def share(self, seconds: float) -> float:
        """Returns the share of a core that all nodes use in the next seconds."""
        used, begun = self.used(), time.monotonic()
        time.sleep(seconds)
        return (self.used() - used) / (time.monotonic() - begun)


def read_until(stream: socket.socket, text: bytes) -> None:
    received = b""
    while text not in received:
        more = stream.recv(1 << 16)
        if not more:
            raise Failure(f"a watch has ended: {received.decode().strip().splitlines()[-1:]}")
        received += more


def check_open(stream: socket.socket) -> None:
    """Fails if a watch has ended, which would make it look cheap."""
    stream.setblocking(False)
    with contextlib.suppress(BlockingIOError):
        while stream.recv(1 << 16):
            pass
        raise Failure("an idle watch has ended")


@contextlib.contextmanager
def started(binary: Path, partitioner: str, shards: int) -> Iterator[Cluster]:
    """Runs `serve` nodes, and yields them once every shard has its preferred leader and the folder is written."""
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quoring-folder-")))
        settings = f'shards = {shards}\nauto_shards = false\npartitioner = "{partitioner}"'
        (root / "cluster.toml").write_text(f"[cluster]\n{settings}\n")
        ports, cluster = free_ports(), Cluster([], [])
        # These are the threads that `quoring up` gives each node.
        flags = [f"--threads={max(1, len(os.sched_getaffinity(0)) // NODES)}", "--log=error"]
        flags.append("--peers=" + ",".join(f"127.0.0.1:{port}" for port in ports))
        for port in ports:
            command = [str(binary.resolve()), "serve", str(port), str(port), *flags]
            node = stack.enter_context(subprocess.Popen(command, cwd=root))
            stack.callback(node.kill)
            cluster.pids.append(node.pid)
            cluster.connections.append(http.client.HTTPConnection("127.0.0.1", port, timeout=ANSWER_SECONDS))
            stack.callback(cluster.connections[-1].close)
        time.sleep(0.5)
        # A binary that refuses the settings ends at once, and has said why.
        if node.poll() is not None:
            raise Failure(f"a node has ended with status {node.returncode}")
        for port in ports:
            wait_until_ready(port)
        wait_for_leaders(cluster, shards)
        cluster.transact(0, PUTS)
        yield cluster


def wait_for_leaders(cluster: Cluster, count: int) -> None:
    deadline = time.monotonic() + READY_SECONDS
    while True:
        shards = json.loads(cluster.ask(0, "GET", "/cluster"))["shards"]
        led = sum(shard["replicas"][:1] == [shard["leader"]] for shard in shards)
        if led == count:
            return
        if time.monotonic() > deadline:
            raise Failure(f"only {led} of {count} shards have their preferred leader after {READY_SECONDS} s")
        time.sleep(1)


def wait_until_settled(cluster: Cluster, seconds: float) -> None:
    share = cluster.share(seconds)
    for _ in range(SETTLE_TRIES):
        before, share = share, cluster.share(seconds)
        if abs(share - before) <= max(SETTLED_PART * share, SETTLED_SHARE):
            return
    print("the idle cost has not settled, so the figures are less exact", file=sys.stderr)


def cost(cluster: Cluster, idle: float, seconds: float, action: Callable[[int], object], most: int = 10**9) -> str:
    """Repeats an action on each node in turn, for this time or this often, and returns what it costs once."""
    cluster.reconnect()
    used, begun, done = cluster.used(), time.monotonic(), 0
    while done == 0 or (done < most and time.monotonic() - begun < seconds):
        for turn in range(done, done + NODES):
            action(turn)
        done += NODES
    elapsed = time.monotonic() - begun
    spent = cluster.used() - used - idle * elapsed
    return f"{1000 * spent / done:.2f} ms ({1000 * elapsed / done:.2f} ms)"


def whole(listed: dict[str, Any]) -> dict[str, Any]:
    if len(listed["keys"]) != len(KEYS):
        raise Failure("a list did not find the keys of the folder")
    return listed


def run_function(cluster: Cluster, turn: int) -> None:
    """Sends the requests of a function that lists the folder and changes one of its keys."""
    unchanged = {"prefix": LIST["prefix"], "digest": whole(cluster.transact(turn, [LIST]))["digest"]}
    cluster.transact(turn, [{**PUTS[0], "ttl": "keep", "lease": "keep"}], unchanged)


REQUESTS: dict[str, Callable[[Cluster, int], object]] = {
    "a get": lambda cluster, turn: cluster.ask(turn, "GET", f"/kv/{KEYS[turn % len(KEYS)]}"),
    "a list": lambda cluster, turn: whole(json.loads(cluster.ask(turn, "GET", "/kv?prefix=app/"))),
    "a range, read-only": lambda cluster, turn: whole(cluster.transact(turn, [LIST])),
    "a transaction of its ten keys": lambda cluster, turn: cluster.transact(turn, PUTS),
    "a range and a write, in one request": lambda cluster, turn: whole(cluster.transact(turn, [LIST, PUTS[0]])),
    "a range and a write, as a function": run_function,
}


def measure(cluster: Cluster, shards: int, args: argparse.Namespace) -> dict[str, str]:
    """Returns one column of the table."""
    wait_until_settled(cluster, args.idle)
    column, idle_shares = {}, []
    for name, ask in REQUESTS.items():
        if not args.only or any(part in name for part in args.only):
            idle_shares.append(cluster.share(args.idle))
            # The work that follows a transaction may raise the last share.
            column[name] = cost(cluster, statistics.median(idle_shares), args.seconds, functools.partial(ask, cluster))
    if args.only:
        return column

    idle = statistics.median([*idle_shares, cluster.share(args.idle)])
    column["opening a watch"] = cost(
        cluster, idle, args.seconds, lambda turn: cluster.watch(turn, f"new{turn}/").close(), MOST_OPENINGS
    )
    forgotten_at = time.monotonic() + LINGER_SECONDS
    with contextlib.ExitStack() as stack:
        streams = [stack.enter_context(cluster.watch(0, f"idle{number}/")) for number in range(IDLE_WATCHES)]
        time.sleep(max(args.settle, forgotten_at - time.monotonic()))
        share = cluster.share(args.watch_seconds) - idle
        for stream in streams:
            check_open(stream)
    column[f"{IDLE_WATCHES} idle watches, share of a core"] = f"{100 * share:.1f} %"

    # A position joins neighbouring shards that are equally far. Those of a cluster in use are not.
    cluster.reconnect()
    for number in range(PUTS_PER_SHARD * shards):
        cluster.ask(number, "PUT", f"/kv/other{number}", "x")
    position = json.loads(cluster.ask(0, "GET", "/watch/kv?prefix=app/"))["position"]
    column["a position"] = f"{len(position)} bytes"
    column["the idle nodes, share of a core"] = f"{100 * idle:.1f} %"
    return column


def print_table(args: argparse.Namespace, partitioner: str) -> None:
    columns = []
    for shards in args.shards:
        with started(args.binary, partitioner, shards) as cluster:
            columns.append(measure(cluster, shards, args))
        print(f"{partitioner}, {shards} shards: {', '.join(columns[-1].values())}", file=sys.stderr)
    print(f"| {partitioner} | {' | '.join(f'{shards} shards' for shards in args.shards)} |")
    print("|" + "---|" * (len(columns) + 1))
    for name in columns[0]:
        print(f"| {name} | {' | '.join(column[name] for column in columns)} |")
    print(flush=True)


def check_watchable(binary: Path, shards: int) -> None:
    with started(binary, "folders", shards) as cluster, cluster.watch(0, "app/") as stream:
        cluster.ask(1, "PUT", f"/kv/{KEYS[0]}", "changed")
        read_until(stream, b'"value":"changed"')
    print(f"At {shards} shards, a watch of a folder opens and delivers a put.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--partitioners", type=lambda text: text.split(","), default="xxh3,folders")
    parser.add_argument("--shards", type=lambda text: [int(part) for part in text.split(",")], default="3,48,512")
    parser.add_argument("--only", action="append", default=[], help="only requests whose names hold this; no watches")
    parser.add_argument("--seconds", type=float, default=1.5, help="seconds for which each request is repeated")
    parser.add_argument("--idle", type=float, default=2, help="seconds of each measurement of the idle cost")
    parser.add_argument("--settle", type=float, default=6, help="least seconds before idle watches are measured")
    parser.add_argument("--watch-seconds", type=float, default=5, help="seconds for which they are measured")
    watchable = f"only check that a folder can be watched under folders, at {MOST_SHARDS} shards or at SHARDS"
    parser.add_argument("--watchable", type=int, nargs="?", const=MOST_SHARDS, metavar="SHARDS", help=watchable)
    args = parser.parse_args()
    for part in args.only:
        if not any(part in name for name in REQUESTS):
            parser.error(f"--only '{part}' matches none of {list(REQUESTS)}")
    try:
        if args.watchable:
            check_watchable(args.binary, args.watchable)
        else:
            for partitioner in args.partitioners:
                print_table(args, partitioner)
    except Failure as failure:
        sys.exit(f"folder.py: {failure}")


if __name__ == "__main__":
    main()
