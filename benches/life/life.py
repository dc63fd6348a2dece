"""Takes a cluster through its life: PYTHONPATH=clients/python/src python3 benches/life/life.py BINARY

It prints what each job costs, and what a bystander notices. It needs five times the data's size in TMPDIR.
"""

import argparse
import contextlib
import datetime
import json
import random
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from callers import FOLDERS, Bystander, Call, Loader, key
from machines import Machines, Usage, ask, free_port, wait

FIRST_SHARDS = 3
DEFAULT_SPLIT_BYTES = 2 << 30
# The stored size of a cell without its value, roughly.
CELL_BYTES = 30
# The time for changing a thousandth of the keys between two scheduled backups.
PAUSE_SECONDS = 15
STAGES = ["reboot", "backup", "replace", "delete", "restore"]


def p99_ms(calls: list[Call]) -> float:
    return 1000 * sorted(call.seconds for call in calls)[len(calls) * 99 // 100] if calls else float("nan")


def stored_bytes(directory: Path) -> int:
    return sum(part.stat().st_size for part in directory.rglob("*.part"))


class Life:
    def __init__(self, nodes: Machines, loader: Loader, keys: int, split_bytes: int) -> None:
        self.nodes, self.loader, self.keys, self.split_bytes = nodes, loader, keys, split_bytes
        self.costs: dict[str, Usage] = {}
        self.figures: dict[str, float] = {}
        self.memory_bytes = 0
        self.split_times: list[float] = []
        for port in nodes.ports:
            nodes.start(port)
        wait("the start", self.is_settled)
        self.bystander = Bystander(nodes.ports[0])
        threading.Thread(target=self.observe, daemon=True).start()

    def is_settled(self) -> bool:
        cluster = self.nodes.get("/cluster")
        shards, indexes = cluster.get("shards", []), cluster.get("index", [])
        return (
            len(shards) >= FIRST_SHARDS
            and all(it["leader"] and len(it["voters"] or []) == 3 for it in shards)
            and all((it["bytes"] or 0) < self.split_bytes for it in shards)
            and all(it["state"] == "complete" for it in indexes)
        )

    def observe(self) -> None:
        while True:
            time.sleep(1)
            self.memory_bytes = max(self.memory_bytes, self.nodes.largest_memory_bytes())
            if "load" not in self.costs and not self.is_settled():
                self.split_times.append(time.monotonic())

    @contextlib.contextmanager
    def job(self, name: str) -> Iterator[None]:
        before, self.memory_bytes = self.nodes.usage(), self.nodes.largest_memory_bytes()
        yield
        cost = self.costs[name] = Usage(*(now - then for now, then in zip(self.nodes.usage(), before, strict=True)))
        calls = self.bystander.between(before.seconds, time.monotonic())
        sizes = [cost.read_bytes, cost.written_bytes, cost.sent_bytes, self.memory_bytes]
        cells = [f"{cost.seconds:.1f}", f"{cost.cpu_seconds:.1f}", *(f"{size / 1e6:,.0f}" for size in sizes)]
        cells += [f"{sum(call.has_failed for call in calls)} of {len(calls)}", f"{p99_ms(calls):.0f}"]
        print(f"| {name} | {' | '.join(cells)} |", flush=True)

    def rest(self) -> None:
        """Waits for the end of the compactions, so that they count for the job that has caused them."""

        def is_quiet() -> bool:
            before = self.nodes.usage().written_bytes
            time.sleep(3)
            return self.nodes.usage().written_bytes - before < 10e6

        wait("the end of the compactions", is_quiet)

    def load(self) -> None:
        with self.job("load"):
            self.loader.load(self.nodes.ports, range(self.keys))
            wait("the splits", self.is_settled)
            self.rest()
        if self.split_times:
            start, end = self.split_times[0] - 1, self.split_times[-1] + 1
            spans = [self.bystander.between(0, start), self.bystander.between(start, end)]
            before, during = ([call for call in calls if call.kind == "list"] for calls in spans)
            self.figures["p99 of lists during the splits, over that before them"] = p99_ms(during) / p99_ms(before)
            self.figures["p99 of lists before the splits, ms"] = p99_ms(before)
            self.figures["slowest list during the splits, s"] = max(call.seconds for call in during)

    def reboot(self) -> None:
        away, missed = self.nodes.ports[2], range(self.keys // 20)
        self.nodes.stop(away)
        self.loader.load(self.nodes.ports[:2], missed)
        marks = [f"/kv/mark/{number}" for number in range(100)]
        wait("the marks", lambda: all(ask(self.nodes.ports[0], "PUT", mark, b"x")[0] == 200 for mark in marks))
        self.rest()
        with self.job("reboot"):
            self.nodes.start(away)
            wait("the start", lambda: ask(away, "GET", "/readyz?check=caught-up")[0] == 200)
            wait("the marks", lambda: all(ask(away, "GET", f"{mark}?consistency=stale")[0] == 200 for mark in marks))
        missed_bytes = len(missed) * (len(key(0)) + self.loader.value_bytes)
        self.figures["bytes sent after a reboot, over those missed"] = self.costs["reboot"].sent_bytes / missed_bytes
        self.rest()

    def backup(self) -> None:
        manual, scheduled = self.nodes.root / "manual", self.nodes.root / "scheduled"
        with self.job("full backup"):
            self.nodes.command("backup", "create", str(manual))
        full_bytes = stored_bytes(manual)
        for part in manual.iterdir():
            part.unlink()
        # Only the increment is measured, so its base need not keep the default pace.
        self.nodes.command("backup", "schedule", str(scheduled), "--every=24h", "--bytes-per-second=16GiB")
        wait("the base", lambda: list(scheduled.glob("*/verified")))
        wait("the end of its job", lambda: not self.nodes.get("/backups/schedule").get("running", True))
        # The first job after a change of the schedule also reads its bases, so the second one is measured.
        self.nodes.command("backup", "schedule", "--every=1m", "--bytes-per-second=0B", "--now")
        wait("a pause", lambda: self.seconds_to_next_backup() > PAUSE_SECONDS)
        self.loader.load(self.nodes.ports, random.Random(1).sample(range(self.keys), self.keys // 1000))
        base_bytes = stored_bytes(scheduled)
        done = len(list(scheduled.glob("*/verified")))
        time.sleep(self.seconds_to_next_backup())
        with self.job("scheduled increment"):
            wait("the increment", lambda: len(list(scheduled.glob("*/verified"))) > done)
        self.nodes.command("backup", "schedule", "--off")
        full, increment = self.costs["full backup"], self.costs["scheduled increment"]
        # Reads of the destination cannot be told from reads of the store, so all of them count.
        moved = increment.sent_bytes + increment.read_bytes + stored_bytes(scheduled) - base_bytes
        self.figures["bytes of an increment, over a full backup's"] = moved / (full.sent_bytes + full_bytes)
        self.figures["time of an increment, over a full backup's"] = increment.seconds / full.seconds

        lost = self.keys // 2
        wait("the delete", lambda: ask(self.nodes.ports[0], "DELETE", f"/kv/{key(lost)}")[0] == 404)
        with self.job("undo of one key"):
            self.nodes.command("restore", str(scheduled), "--at=now", "--into=kv", f"--key={key(lost)}")
        self.check([lost])
        read_bytes = self.costs["undo of one key"].read_by_commands
        self.figures["bytes read by an undo, over the backup's size"] = read_bytes / base_bytes

    def seconds_to_next_backup(self) -> float:
        due = self.nodes.get("/backups/schedule").get("next")
        return max(0, datetime.datetime.fromisoformat(due).timestamp() - time.time()) if due else 0

    def replace(self) -> None:
        old, new = self.nodes.ports[2], free_port()
        self.nodes.destroy(old)
        self.nodes.ports[2] = new
        with self.job("replaced node"):
            self.nodes.start(new, "--join", f"127.0.0.1:{self.nodes.ports[0]}")
            wait("the start", lambda: ask(new, "GET", "/readyz")[0] == 200)
            self.nodes.command("replace", f"127.0.0.1:{old}", f"127.0.0.1:{new}", "--yes")
        self.rest()

    def delete(self) -> None:
        cursor = ""

        def is_deleted() -> bool:
            nonlocal cursor
            status, body = ask(self.nodes.ports[1], "DELETE", f"/kv?prefix=data/3/{cursor}")
            if status != 200:
                self.loader.refusals[status] += 1
                return False
            cursor = f"&cursor={following}" if (following := json.loads(body)["next"]) else ""
            return not cursor

        with self.job("delete of a tenth"):
            wait("the delete", is_deleted)
            self.rest()
        share = self.costs["delete of a tenth"].cpu_seconds / self.costs["load"].cpu_seconds
        self.figures["CPU to delete a key, over that to load it"] = share * FOLDERS

    def restore(self, name: str = "restore") -> None:
        self.bystander.stop()
        self.nodes.destroy(*self.nodes.ports)
        with self.job(name):
            for port in self.nodes.ports:
                self.nodes.start(port, "--restore")
            wait("the start", self.is_settled)
            self.nodes.command("restore", str(self.nodes.root / "scheduled"), "--at=now")
        self.check(random.sample(range(self.keys), 1000))

    def restore_by(self, other: Path) -> None:
        self.nodes.binary = other.resolve()
        self.restore("restore by the other binary")
        own, others = self.costs["restore"], self.costs["restore by the other binary"]
        self.figures["time of a restore, over the other binary's"] = own.seconds / others.seconds

    def check(self, numbers: list[int]) -> None:
        for number in numbers:
            if ask(self.nodes.ports[0], "GET", f"/kv/{key(number)}") != (200, self.loader.value(number)):
                raise SystemExit(f"{key(number)} is wrong")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--keys", type=int, default=250_000, help="the default gives 1 GB")
    parser.add_argument("--value-bytes", type=int, default=4000)
    parser.add_argument("--loaders", type=int, default=16)
    parser.add_argument("--memory", help="of each node, such as 1GiB")
    parser.add_argument("--stages", nargs="*", choices=STAGES, default=STAGES, help="what follows the load")
    parser.add_argument("--beside", type=Path, metavar="BINARY", help="restores the same backup afterwards")
    args = parser.parse_args()
    if args.beside and "restore" not in args.stages:
        parser.error("--beside needs the stage restore")
    if "restore" in args.stages and "backup" not in args.stages:
        parser.error("the stage restore needs the stage backup")
    # At any size, the shards split after two thirds of the load, as they do by default at 10 GB.
    split_bytes = min(DEFAULT_SPLIT_BYTES, args.keys * (args.value_bytes + CELL_BYTES) * 2 // 3 // FIRST_SHARDS)
    settings = f'split_size = "{split_bytes}B"' if split_bytes < DEFAULT_SPLIT_BYTES else ""
    with tempfile.TemporaryDirectory(prefix="quoring-life-") as root:
        nodes = Machines(args.binary, Path(root), settings, ["--memory", args.memory] if args.memory else [])
        try:
            life = Life(nodes, Loader(args.value_bytes, args.loaders), args.keys, split_bytes)
            print("| job | s | CPU s | read MB | written MB | sent MB | memory MB | failed calls | p99 ms |")
            print("|---" * 9 + "|")
            for stage in ["load", *(it for it in STAGES if it in args.stages)]:
                getattr(life, stage)()
            if args.beside:
                life.restore_by(args.beside)
            life.bystander.stop()
            print(f"\nbulk requests that were repeated, by status: {dict(life.loader.refusals)}")
            for name, figure in life.figures.items():
                print(f"{name}: {figure:.4g}")
        finally:
            nodes.destroy(*nodes.running)


if __name__ == "__main__":
    main()
