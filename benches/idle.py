"""Measures what an idle node costs, for several binaries side by side: python3 benches/idle.py OLD NEW"""

import argparse
import contextlib
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

NODES = 3
READY_SECONDS = 120


def free_ports() -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(NODES)]


def wait_until_ready(port: int) -> None:
    deadline = time.monotonic() + READY_SECONDS
    while True:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz", timeout=5).close()
            return
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


@contextlib.contextmanager
def cluster(binary: Path, shards: int, ports: list[int], zones: list[str] | None = None) -> Iterator[list[int]]:
    """Runs `serve` nodes, and yields their pids. Each of `zones` gets one node."""
    with contextlib.ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quoring-idle-")))
        (root / "cluster.toml").write_text(f"[cluster]\nshards = {shards}\n")
        pids = []
        peers = ",".join(f"127.0.0.1:{port}" for port in ports)
        for index, port in enumerate(ports):
            command = [str(binary.resolve()), "serve", str(port), str(port), "--peers", peers, "--log", "error"]
            command += ["--zone", zones[index]] if zones else []
            node = stack.enter_context(subprocess.Popen(command, cwd=root))
            stack.callback(node.kill)
            pids.append(node.pid)
        for port in ports:
            wait_until_ready(port)
        yield pids


def processor_seconds(pid: int) -> float:
    # This is the id of a process's processor clock. Unlike /proc/PID/stat, that clock counts nanoseconds.
    return time.clock_gettime((~pid << 3) | 2)


def memory_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:")) / 1024


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", type=Path)
    parser.add_argument("--shards", type=int, default=3)
    parser.add_argument("--settle", type=float, default=30, help="seconds before the measurement")
    parser.add_argument("--seconds", type=float, default=120)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(cluster(binary, args.shards, free_ports())) for binary in args.binaries]
        time.sleep(args.settle)
        before = {pid: processor_seconds(pid) for pids in clusters for pid in pids}
        time.sleep(args.seconds)
        for binary, pids in zip(args.binaries, clusters, strict=True):
            shares = [100 * (processor_seconds(pid) - before[pid]) / args.seconds for pid in pids]
            memory = statistics.mean(map(memory_mib, pids))
            print(f"{binary}: {statistics.mean(shares):.2f} % of a core (at most {max(shares):.2f}), {memory:.1f} MiB")


if __name__ == "__main__":
    main()
