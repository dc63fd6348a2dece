"""Measures continuous backups and a standby at several sizes: python3 benches/standby.py BINARY

At each size, a source with `--every 5s` first takes turns with a twin that has no schedule. Then a standby follows the
source, the source is killed, and the standby is promoted. The destination is a directory, and all nodes sync their
logs. The figures are medians of turns or of intervals, except for those of the one promotion.
"""

import argparse
import concurrent.futures
import contextlib
import datetime
import http.client
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from builds import SHARDS, get
from folder import ANSWER_SECONDS, Failure
from idle import NODES, free_ports, memory_mib, processor_seconds

EVERY_SECONDS = 5
RATE = 500
VALUE_BYTES = 100

# A turn's load begins after a delta, and is measured for one interval from this long after that delta's moment. So the
# measurement covers the whole next delta, which holds the changes of nearly a whole interval, and no other delta.
LEAD_SECONDS = 3.5

# The source is killed this long before its next delta is due.
MARGIN_SECONDS = 0.1

POLL_SECONDS = 0.02
PATIENCE_SECONDS = 600
IDLE_INTERVALS = 2

# No metric shows compactions, so they count as ended once each node uses less than this share of a core.
SETTLED_SHARE = 0.04

BEGUN = time.monotonic()


@dataclass
class Figure:
    name: str
    value: float
    decimals: int = 2
    # Whether the table also shows the value at the largest size over that at the smallest.
    compared: bool = False


def say(news: str) -> None:
    print(f"{time.monotonic() - BEGUN:4.0f} s: {news}", file=sys.stderr, flush=True)


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.time()))


def wait_for(what: str, condition: Callable[[], object], pause: float = 0.25) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"{what} has not come in {PATIENCE_SECONDS} s")
        time.sleep(pause)


def seconds_of(text: str) -> float:
    return datetime.datetime.fromisoformat(text).timestamp()


def ask(connection: http.client.HTTPConnection, method: str, target: str, body: str | None = None) -> bytes | None:
    """Returns the answer, or nothing after any failure."""
    try:
        connection.request(method, target, body)
        response = connection.getresponse()
        answer = response.read()
    except (OSError, http.client.HTTPException):
        connection.close()
        return None
    return answer if response.status in (200, 201) else None


def processor_millis(pids: Iterable[int]) -> float:
    return 1000 * sum(map(processor_seconds, pids))


def kilobytes(pids: Iterable[int], counter: str) -> float:
    lines = [line for pid in pids for line in Path(f"/proc/{pid}/io").read_text().splitlines()]
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{counter}:")) / 1000


@dataclass
class Cluster:
    binary: Path
    root: Path
    ports: list[int]
    pids: list[int]
    # Closing it kills the nodes and the commands that are still running.
    processes: contextlib.ExitStack

    def spawn(self, *words: str, output: int) -> subprocess.Popen[str]:
        command = [str(self.binary), *words]
        process = subprocess.Popen(
            command, cwd=self.root, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, text=True
        )
        self.processes.callback(self.processes.enter_context(process).kill)
        return process

    def start(self, *words: str, output: int = subprocess.PIPE) -> subprocess.Popen[str]:
        servers = ",".join(f"http://127.0.0.1:{port}" for port in self.ports)
        return self.spawn(*words, f"--server={servers}", output=output)

    def connect(self) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[0], timeout=ANSWER_SECONDS)
        self.processes.callback(connection.close)
        return connection

    def kill(self) -> None:
        for pid in self.pids:
            os.kill(pid, signal.SIGKILL)


def finish(process: subprocess.Popen[str]) -> None:
    output, _ = process.communicate()
    if process.returncode != 0:
        raise Failure(f"{process.args!r}: {output}")


@contextlib.contextmanager
def started(binary: Path, nodes: int, is_standby: bool = False) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="quoring-standby-") as root, contextlib.ExitStack() as processes:
        cluster = Cluster(binary.resolve(), Path(root), free_ports()[:nodes], [], processes)
        (cluster.root / "cluster.toml").write_text(f"[cluster]\nshards = {SHARDS}\n")
        peers = ",".join(f"127.0.0.1:{port}" for port in cluster.ports)
        flags = [f"--peers={peers}", "--log=error", *(["--restore"] if is_standby else [])]
        for port in map(str, cluster.ports):
            cluster.pids.append(cluster.spawn("serve", port, port, *flags, output=sys.stderr.fileno()).pid)
        # A cluster that awaits a restore is never ready.
        connection, check = cluster.connect(), "/cluster" if is_standby else "/readyz"
        wait_for("the start of a cluster", lambda: ask(connection, "GET", check) is not None)
        yield cluster


def settle(pids: list[int], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while True:
        before = processor_millis(pids)
        time.sleep(2)
        share = (processor_millis(pids) - before) / 2000 / len(pids)
        if share < SETTLED_SHARE:
            return
        if time.monotonic() > deadline:
            say(f"WARNING: each idle node still uses {share:.0%} of a core, so compactions may distort what follows")
            return


@dataclass
class Delta:
    moment: float
    kilobytes: float
    # The time from the moment until the file was written.
    seconds: float


@dataclass
class Destination:
    """Reads the files, because questions to the source would add to its processor time."""

    path: Path

    def newest(self) -> Delta:
        file = max(self.path.glob("deltas-*/*/*.delta"))
        moment, facts = seconds_of(file.name.split("-")[1]), file.stat()
        return Delta(moment, facts.st_size / 1000, facts.st_mtime - moment)

    def after(self, moment: float) -> Delta:
        wait_for("a delta", lambda: self.newest().moment > moment, POLL_SECONDS)
        return self.newest()

    def check(self) -> None:
        if len([path for path in self.path.glob("*Z-*") if path.is_dir()]) > 1:
            say("WARNING: a second ordinary backup has begun, and may have distorted the figures")


def puts(cluster: Cluster, args: argparse.Namespace, keys: int, *flags: str) -> subprocess.Popen[str]:
    # With one seed, each turn would write the keys that the last one has left in the caches.
    shape = [f"--keys={keys}", f"--value-bytes={VALUE_BYTES}", f"--seed={time.monotonic_ns() % 2**32}"]
    return cluster.start("bench", "put", *shape, f"--client={args.client}", *flags)


@dataclass
class Turn:
    rate: float
    p99_millis: float
    processor_millis: float
    delta: Delta


def turn(cluster: Cluster, destination: Destination, args: argparse.Namespace, keys: int, *flags: str) -> Turn:
    # The twin waits for the source's delta too, because it would otherwise pay for the end of the source's turn.
    begins = max(destination.after(time.time()).moment + LEAD_SECONDS, time.time())
    result, warmup = cluster.root / "result.json", max(0, round(1000 * (begins - time.time())))
    load = puts(cluster, args, keys, *flags, f"--warmup={warmup}ms", f"--duration={EVERY_SECONDS}s", f"--json={result}")
    sleep_until(begins)
    before = processor_millis(cluster.pids)
    sleep_until(begins + EVERY_SECONDS)
    used, delta = processor_millis(cluster.pids) - before, destination.newest()
    finish(load)
    run = json.loads(result.read_text())["run"]
    if run["failed"] or run["unsent"]:
        say(f"WARNING: {run['failed']} puts have failed, and {run['unsent']} were not sent: {run['failures']}")
    if delta.moment < begins:
        say("WARNING: no whole delta lay within a turn, so the turn shows too little of its cost")
    return Turn(run["total"]["ops_per_s"], run["total"]["p99_ms"], used, delta)


def compare(row: int, name: str, pairs: list[tuple[float, float]], decimals: int) -> Iterator[Figure]:
    ratios = [own / twin for own, twin in pairs]
    yield Figure(f"{row}. {name}, with a schedule over without", statistics.median(ratios))
    yield Figure("     the lowest pair of turns", min(ratios))
    yield Figure("     the highest pair of turns", max(ratios))
    yield Figure("     with a schedule", statistics.median(own for own, _ in pairs), decimals)
    yield Figure("     without", statistics.median(twin for _, twin in pairs), decimals)


def cost_at_source(
    source: Cluster, twin: Cluster, destination: Destination, args: argparse.Namespace, keys: int
) -> Iterator[Figure]:
    def pair(*flags: str) -> tuple[Turn, Turn]:
        return turn(source, destination, args, keys, *flags), turn(twin, destination, args, keys, *flags)

    say(f"taking turns at {RATE} puts a second")
    paced = [pair(f"--rate={RATE}") for _ in range(args.turns)]
    # The full load comes last, because it leaves compactions behind. They run in the turns of both clusters.
    say("taking turns at full load")
    full = [pair() for _ in range(args.full_turns)]
    median = statistics.median
    extra = [own.processor_millis - other.processor_millis for own, other in paced]
    yield Figure("3. one delta: its file, kB", median(own.delta.kilobytes for own, _ in paced), 0, True)
    yield Figure("   CPU of the source less that of its twin, ms (a noisy difference)", median(extra), 0, True)
    yield Figure("     the lowest pair of turns", min(extra), 0)
    yield Figure("     the highest pair of turns", max(extra), 0)
    total = median(own.processor_millis for own, _ in paced)
    yield Figure("   total CPU of the source in an interval, with the puts, ms", total, 0, True)
    yield Figure("   from its moment to its file, ms", 1000 * median(own.delta.seconds for own, _ in paced), 0, True)
    yield from compare(5, "puts a second at full load", [(own.rate, other.rate) for own, other in full], 0)
    latencies = [(own.p99_millis, other.p99_millis) for own, other in paced]
    yield from compare(6, f"p99 in ms at {RATE} puts a second", latencies, 2)


def intervals(standby: Cluster, follower: int, destination: Destination, count: int) -> list[float]:
    """Returns the median CPU time, kilobytes read by the follower, and kilobytes written by the nodes."""
    samples, moment = [], time.time()
    for _ in range(count + 1):
        moment = destination.after(moment).moment
        # Just before a delta, the standby has had the most time to apply the last one.
        sleep_until(moment + EVERY_SECONDS - MARGIN_SECONDS)
        used = processor_millis([*standby.pids, follower])
        samples.append((used, kilobytes([follower], "rchar"), kilobytes(standby.pids, "write_bytes")))
    counters = zip(*samples, strict=True)
    return [statistics.median(values[index + 1] - values[index] for index in range(count)) for values in counters]


def count_up(connection: http.client.HTTPConnection) -> list[float]:
    """Puts 0, 1, 2 and so on until a put fails, and returns the times of the acknowledgements."""
    times: list[float] = []
    while ask(connection, "PUT", "/kv/count", str(len(times))) is not None:
        times.append(time.time())
        time.sleep(POLL_SECONDS)
    return times


def promote(standby: Cluster, destination: Destination) -> float:
    """Returns the seconds until the first write."""
    begun, connection = time.time(), standby.connect()
    command = standby.start("restore", str(destination.path), "--promote")

    def has_written() -> bool:
        if command.poll():
            finish(command)
        return ask(connection, "PUT", "/kv/first", "x") is not None

    wait_for("the first write", has_written, POLL_SECONDS)
    seconds = time.time() - begun
    finish(command)
    return seconds


def follow_and_promote(
    source: Cluster, destination: Destination, args: argparse.Namespace, keys: int
) -> Iterator[Figure]:
    with concurrent.futures.ThreadPoolExecutor() as pool, started(args.binary, args.standby_nodes, True) as standby:
        say("loading the standby")
        begun, connection = time.time(), standby.connect()
        follower = standby.start("restore", str(destination.path), "--follow", output=sys.stderr.fileno())

        def has_reached(moment: float) -> bool:
            if follower.poll() is not None:
                raise Failure("the follower has ended")
            state = json.loads(ask(connection, "GET", "/cluster/standby") or "{}")
            return state.get("state") == "following" and seconds_of(state["moment"]) >= moment

        def memory(when: str) -> Iterator[Figure]:
            yield Figure(f"anonymous resident MiB {when}: the follower", memory_mib(follower.pid), 1, True)
            yield Figure("     the standby's largest node", max(map(memory_mib, standby.pids)), 1, True)
            yield Figure("     the source's largest node", max(map(memory_mib, source.pids)), 1, True)

        wait_for("the standby's first load", lambda: has_reached(begun))
        settle(source.pids + standby.pids, args.settle)
        say("following")
        idle = intervals(standby, follower.pid, destination, IDLE_INTERVALS)[0]
        yield from memory("as the following begins")
        load = puts(source, args, keys, f"--rate={RATE}", "--warmup=0s", "--duration=24h")
        counted = pool.submit(count_up, source.connect())
        try:
            used, read, written = intervals(standby, follower.pid, destination, args.intervals)
            last = destination.after(time.time() - EVERY_SECONDS / 2)
            yield from memory("as it ends")
            sleep_until(last.moment + EVERY_SECONDS - MARGIN_SECONDS)
            if load.poll() is not None or counted.done():
                raise Failure("the puts have ended before the source was killed")
            if not has_reached(last.moment):
                say("WARNING: the standby is more than an interval behind, so an interval's cost is not one delta's")
        finally:
            killed = time.time()
            source.kill()
        load.kill()
        seconds = promote(standby, destination)
        times, kept = counted.result(), ask(connection, "GET", "/kv/count")
        if kept is None:
            raise Failure("the promoted standby has none of the counted writes")
    # The standby may have the put whose answer was lost with the source.
    yield Figure("1. writes lost with the site, s", killed - times[min(int(kept), len(times) - 1)])
    yield Figure("     at most this much more if killed while it writes a delta", last.seconds + MARGIN_SECONDS)
    yield Figure("2. from --promote to the first write, s", seconds)
    yield Figure("4. one delta at the standby: total CPU of nodes and follower in an interval, ms", used, 0, True)
    yield Figure("   that less an interval with an empty delta, ms (a noisy difference)", used - idle, 0, True)
    yield Figure("   read by the follower, kB", read, 0, True)
    yield Figure("   written to disk by all nodes, kB", written, 0, True)


def measure(args: argparse.Namespace, keys: int) -> list[Figure]:
    with tempfile.TemporaryDirectory(prefix="quoring-backups-") as path, started(args.binary, args.nodes) as source:
        destination = Destination(Path(path))
        with started(args.binary, args.nodes) as twin:
            say(f"loading {keys:,} keys into the source and its twin")
            words = ["bench", "--load", f"--keys={keys}", f"--value-bytes={VALUE_BYTES}", "--batch-ops=1000"]
            for load in [cluster.start(*words, "--connections=6", "--timeout=60s") for cluster in (source, twin)]:
                finish(load)
            say("taking the ordinary backup")
            finish(source.start("backup", "schedule", path, f"--every={EVERY_SECONDS}s", "--bytes-per-second=1GiB"))
            wait_for("a verified backup", lambda: any(destination.path.glob("*/verified")))
            wait_for("the backup's end", lambda: not get(source.ports[0], "/backups/schedule")["running"])
            wait_for("the first delta", lambda: any(destination.path.glob("deltas-*/*/*.delta")))
            settle(source.pids + twin.pids, args.settle)
            figures = list(cost_at_source(source, twin, destination, args, keys))
        figures += follow_and_promote(source, destination, args, keys)
        destination.check()
    return in_order(figures)


def in_order(figures: list[Figure]) -> list[Figure]:
    """Sorts the numbered rows to the front, each with the indented rows below it."""
    groups: list[list[Figure]] = []
    for figure in figures:
        if not figure.name.startswith(" "):
            groups.append([])
        groups[-1].append(figure)
    return [figure for group in sorted(groups, key=lambda group: group[0].name[0]) for figure in group]


def show(results: dict[int, list[Figure]]) -> None:
    rows = [["keys", *(f"{keys:,}" for keys in results), "last/first" if len(results) > 1 else ""]]
    for figures in zip(*results.values(), strict=True):
        first, last = figures[0], figures[-1]
        ratio = f"{last.value / first.value:.2f}" if min(first.value, last.value) > 0 else "none"
        values = [f"{figure.value:,.{figure.decimals}f}" for figure in figures]
        rows.append([first.name, *values, ratio if first.compared and len(results) > 1 else ""])
    width = max(len(row[0]) for row in rows)
    for name, *cells in rows:
        print((name.ljust(width) + "".join(cell.rjust(12) for cell in cells)).rstrip(), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--keys", nargs="+", type=int, default=[100_000, 3_000_000])
    parser.add_argument("--nodes", type=int, choices=range(1, NODES + 1), default=NODES, help="of the source")
    parser.add_argument("--standby-nodes", type=int, choices=range(1, NODES + 1), default=NODES)
    parser.add_argument("--turns", type=int, default=4, help=f"pairs of turns at {RATE} puts a second, 20 s each")
    parser.add_argument("--full-turns", type=int, default=3, help="pairs of turns at full load, 20 s each")
    parser.add_argument("--intervals", type=int, default=4, help="the deltas that are measured at the standby")
    parser.add_argument("--settle", type=float, default=20, help="the longest wait for compactions, in seconds")
    parser.add_argument("--client", choices=["plain", "rust", "leaders"], default="plain", help="of `quoring bench`")
    args = parser.parse_args()
    results: dict[int, list[Figure]] = {}
    try:
        for keys in sorted(args.keys):
            results[keys] = measure(args, keys)
            # An interrupted run keeps the sizes that it has finished.
            show(results)
    except Failure as failure:
        raise SystemExit(str(failure)) from failure
    print("Row 5 includes the compactions that its own turns have caused, in both clusters.")
    say("done")


if __name__ == "__main__":
    main()
