"""Measures the nodes' CPU time for a function that reads a whole row, against one that names the row's columns."""

import contextlib
import os
import statistics
from collections.abc import Callable
from pathlib import Path

from nodes import Cluster
from quoring import Client, Transaction

SHARDS = 32
CALLS = 500
COLUMNS = ("name", "email", "visits")


def cpu_seconds(cluster: Cluster) -> float:
    pids = [node.process.pid for node in cluster.nodes if node.process]
    fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def by_columns(tx: Transaction) -> None:
    tx.get_many(*(("users", "ann", column) for column in COLUMNS))
    tx.put(("users", "ann", "visits"), "1")


def by_row(tx: Transaction) -> None:
    tx.row("users", "ann")
    tx.put(("users", "ann", "visits"), "1")


def cost(turns: int) -> None:
    with contextlib.closing(Cluster(shards=SHARDS)) as cluster, Client(cluster.urls) as db:

        def milliseconds(function: Callable[[Transaction], None]) -> float:
            before = cpu_seconds(cluster)
            for _ in range(CALLS):
                db.transact(function)
            return (cpu_seconds(cluster) - before) / CALLS * 1000

        db.write_row("users", "ann", dict.fromkeys(COLUMNS, "0"))
        pairs = [(milliseconds(by_columns), milliseconds(by_row)) for _ in range(turns)]
    columns, row = map(statistics.median, zip(*pairs, strict=True))
    print(f"CPU of a function: {columns:.2f} ms by columns, {row:.2f} ms by the row: {row / columns:.2f} times")
