"""Measures what a get costs as a node's files leave the kernel's page cache: python3 benches/page_cache.py BINARY…

Each binary runs one node with several times as much data as its own cache holds. Before each turn, all files of the
node are read, and then a share of their pages is dropped from the page cache.
"""

import argparse
import contextlib
import json
import os
import random
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from idle import free_ports, processor_seconds, wait_until_ready

# The kernel keeps a file's pages in runs of up to this size, and drops only whole runs.
RUN_BYTES = 64 << 10
COLD_PERCENTS = (0, 1, 10, 100)


@dataclass
class Node:
    binary: Path
    root: Path
    port: int
    pid: int

    def bench(self, *words: str) -> bytes:
        command = [str(self.binary), "bench", *words, f"--server=http://127.0.0.1:{self.port}", "--json=result.json"]
        subprocess.run(command, cwd=self.root, check=True, stdout=subprocess.DEVNULL)
        return (self.root / "result.json").read_bytes()

    def cool(self, percent: int) -> None:
        """Leaves all of the store's tables in the page cache, but for this share."""
        for path in self.root.rglob("*.sst"):
            # A compaction may have removed the file meanwhile.
            with contextlib.suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
                for start in range(0, os.fstat(file.fileno()).st_size, RUN_BYTES):
                    if random.randrange(100) >= percent:
                        os.pread(file.fileno(), RUN_BYTES, start)

    def cost_of_get(self, keys: int, seed: int, duration: str) -> float:
        """Returns the node's processor time per get, in µs."""
        before = processor_seconds(self.pid)
        words = (f"--keys={keys}", f"--seed={seed}", f"--duration={duration}", "--warmup=0s", "--connections=64")
        run = json.loads(self.bench("get", *words))["run"]
        if run["failed"]:
            raise SystemExit(f"{self.binary}: {run['failed']} gets have failed")
        return (processor_seconds(self.pid) - before) * 1e6 / int(run["total"]["ops"])


@contextlib.contextmanager
def loaded(binary: Path, keys: int, parent: Path | None) -> Iterator[Node]:
    with tempfile.TemporaryDirectory(prefix="quoring-page-cache-", dir=parent) as name:
        root, port = Path(name), free_ports()[0]
        (root / "cluster.toml").write_text('[cluster]\nshards = 3\nauto_shards = false\ncache = "32MiB"\n')
        command = [str(binary), "serve", str(port), str(port), f"--peers=127.0.0.1:{port}", "--threads=1"]
        with subprocess.Popen([*command, "--log=error"], cwd=root) as process:
            try:
                wait_until_ready(port)
                node = Node(binary, root, port, process.pid)
                node.bench("--load", f"--keys={keys}", "--connections=8", "--batch-ops=2000")
                yield node
            finally:
                process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", type=Path)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--duration", default="1s", help="of a turn; a long one reads the cold pages back in")
    parser.add_argument("--dir", type=Path, help="where the nodes keep their data: a disk, no memory file system")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(loaded(binary.resolve(), args.keys, args.dir)) for binary in args.binaries]
        costs: dict[tuple[int, int], list[float]] = {}
        for turn in range(args.turns):
            for percent in COLD_PERCENTS:
                for node in nodes if turn % 2 == 0 else reversed(nodes):
                    node.cool(percent)
                    cost = node.cost_of_get(args.keys, turn * 1000 + percent, args.duration)
                    costs.setdefault((node.pid, percent), []).append(cost)
        for node in nodes:
            for percent in COLD_PERCENTS:
                turns = costs[node.pid, percent]
                ratio = statistics.median(cold / warm for cold, warm in zip(turns, costs[node.pid, 0], strict=True))
                print(f"{node.binary}, {percent} % cold: {statistics.median(turns):.1f} µs, {ratio:.2f} of all cached")


if __name__ == "__main__":
    main()
