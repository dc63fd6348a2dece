"""Runs each client in a process of its own, which takes one command a line as JSON, and prints one answer.

A command has a `call` and its arguments. An answer has a `result`, or else an `error` and a `text`. Versions, tokens
and sums are decimal strings. In a value, each character stands for a byte. Times are seconds.

    connect     servers (or else the variables), timeout, token_file, discover, zone, max_connections;
                it ends the last client
    get, put, delete, add, swap
    get_many    keys: returns a list of value or null
    list        prefix, and perhaps limit, after and reverse: returns the keys
    rows        table, and perhaps limit, after and reverse: returns the names of the rows
    write_row   table, row, columns as {name: value}
    row_batch   table, row: one batch that gets the row and deletes it; returns {name: value}, or null for a missing row
    row_txn     table, row, exists: the same in one plain transaction, with that condition on the row
    transact    steps, fenced (on the held lock); the timeout of `connect` is its deadline
    crowd       functions, seconds: a caller repeats each list of steps; returns the runs of each call, or null
    mix         calls: starts each {steps, and perhaps after, timeout} after `after` seconds, with its own timeout;
                returns its runs, and perhaps its error and text
    watch, next_event, mirror, mirrored
    register, registered, unregister
    lock, fenced_put, until_lost, unlock, campaign, observe
    rate, drain_list, drain_watch: for the benchmark

The function of `transact` takes its steps in order. Each step has a `do` and its arguments. The result has `runs`, a
number, and `seen`, which is the list that the function has returned.

    get         key: adds the value, or null, to `seen`
    get_many    keys: adds a list of value or null to `seen`
    row         table, row: adds {name: value} to `seen`, or null for a missing row
    list        prefix, and perhaps limit, after and reverse: adds a list of [key, value] to `seen`
    put         key, value, and perhaps ttl, which may be "keep"
    put_cell    table, row, column, value
    merge       key, patch
    delete      key
    delete_row  table, row
    increment   key: gets a decimal number, 0 if it is absent, and puts the next one
    outside     key, value, runs: in the first `runs` runs, a plain put of the client, or a plain delete for null
    outside_cell  table, row, column, value, runs: as `outside`, for a cell
    outside_add   key, runs: as `outside`, with a plain add of 1
    sleep       seconds
    nested      steps, runs: in the first `runs` runs, a further function
    stop_at     count: returns if the last of `seen` has at least so many items
    compare     fails with the function's own error, `Unequal`, if the last two of `seen` differ

The drivers of Python and JavaScript also take `straight_to_leaders` in `connect`, and `idempotency_key` in `add`.
Their `OutcomeUnknown` has an `idempotency_key`. Their call `skew` puts the wall clock `seconds` ahead of the true time.
"""

import json
import os
import select
import subprocess
import sys
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
ANSWER_SECONDS = 120


class Failed(Exception):
    def __init__(self, kind: str, text: str, idempotency_key: str | None) -> None:
        super().__init__(f"{kind}: {text}")
        self.kind = kind
        self.idempotency_key = idempotency_key


class Driver:
    def __init__(self, name: str, command: list[str], variables: dict[str, str]) -> None:
        self.name = name
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables)

    def __call__(self, call: str, **arguments: Any) -> Any:
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write(json.dumps({"call": call, **arguments}).encode() + b"\n")
        self.process.stdin.flush()
        if not select.select([self.process.stdout], [], [], ANSWER_SECONDS)[0]:
            raise TimeoutError(f"{self.name} does not answer {call}")
        answer = json.loads(self.process.stdout.readline() or b'{"error": "Ended", "text": "the driver has ended"}')
        if "error" in answer:
            raise Failed(answer["error"], f"{self.name}, {call}: {answer['text']}", answer.get("idempotency_key"))
        return answer.get("result")

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


def environment(**variables: str) -> dict[str, str]:
    """Returns the variables of a client that uses the sources of this checkout, and no cluster of the caller's."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("QUORING_")}
    return {**inherited, "PYTHONPATH": str(ROOT / "clients/python/src"), "PYTHONDONTWRITEBYTECODE": "1", **variables}


def commands() -> dict[str, list[str]]:
    """Returns the command of each client. `.ci/clients` sets the variables, and leaves out Node if there is none."""
    python = [sys.executable, str(HERE / "driver.py")]
    found = {"python": [*python, "blocking"], "asyncio": [*python, "asyncio"]}
    if node := os.environ.get("CLIENTS_NODE"):
        found["javascript"] = [node, str(HERE / "driver.mjs")]
    if examples := os.environ.get("CLIENTS_RUST_EXAMPLES"):
        found["rust"] = [f"{examples}/driver"]
    return found


def start_all(without: str = "", /, **variables: str) -> list[Driver]:
    return [Driver(name, command, environment(**variables)) for name, command in commands().items() if name != without]
