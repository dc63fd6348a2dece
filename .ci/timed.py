#!/usr/bin/env python3
"""Runs a binary of Rust tests: .ci/timed.py BINARY ARGUMENT…

It ends the binary if one test takes more than $TEST_TIMEOUT seconds, and appends each result to the file $TEST_REPORT.
nextest has timeouts too. But it starts a process for each test, so the tests of the API could not share a cluster.

Rust's harness shows a captured panic only when all tests have ended, so a test that hangs or aborts would hide the
panics of all tests. The harness therefore captures nothing here. This script holds the output back instead, and shows
it whenever the binary does not succeed.
"""

import fcntl
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import TextIO

# The harness names each test that has run for this many seconds, provided it runs more than one test at a time.
SLOW_SECONDS = 60
SLOW = re.compile(r"^test (\S+) has been running for over")
ENDED = re.compile(r"^test (.+?)(?: - should panic)? \.\.\. (.*?)(?: <([\d.]+)s>)?$")
# A panic's place, and the first lines of its message.
PANIC = re.compile(r"thread '([^']*)'.* panicked at (.*(?:\n(?!note: run with|stack backtrace|--- |kept for).+){0,6})")
OVERFLOW = re.compile(r"thread '([^']*)'.* has overflowed its stack")
NOT_RUN = re.compile(r"NOT RUN: (\S+): (.*)")


class Results:
    """What the harness has said so far."""

    def __init__(self, stderr: Path) -> None:
        self.stderr = stderr
        # The kind and the detail of each test that has ended.
        self.ended: dict[str, tuple[str, str]] = {}
        # The time at which each slow test began.
        self.slow: dict[str, float] = {}
        self.held: list[str] = []
        self.is_complete = False

    def errors(self) -> str:
        return self.stderr.read_text(errors="replace")

    def panics(self, test: str) -> str:
        return "\n".join(f"panicked at {text}" for thread, text in PANIC.findall(self.errors()) if thread == test)

    def take(self, line: str) -> None:
        if slow := SLOW.match(line):
            self.slow[slow[1]] = time.monotonic() - SLOW_SECONDS
        elif ended := ENDED.match(line):
            test, verdict, seconds = ended.groups("")
            self.slow.pop(test, None)
            if verdict.startswith("FAILED"):
                self.ended[test] = "failed", self.panics(test)
                line += "\n" + self.panics(test)
            elif verdict.startswith("ignored"):
                self.ended[test] = "ignored", verdict.removeprefix("ignored, ")
            else:
                self.ended[test] = "passed", seconds
        elif line.startswith(("running ", "test result: ")):
            self.is_complete = line.startswith("test")
        else:
            self.held.append(line)
            return
        print(line, flush=True)

    def show_failure(self) -> None:
        print(self.errors(), *self.held, sep="\n", flush=True)
        # The output of another test can tear a verdict's line, but not the list at the end.
        _, has_list, listed = "\n".join(self.held).rpartition("\nfailures:\n")
        for test in re.findall(r"^    (.+)", listed if has_list else "", re.MULTILINE):
            self.ended[test] = "failed", self.panics(test) or "its output is above"
        # Without that list the binary has ended early, so a test may have panicked without a verdict.
        for thread, _ in PANIC.findall("" if has_list else self.errors()):
            if re.fullmatch(r"[\w:]+", thread):
                self.ended.setdefault(thread, ("failed", self.panics(thread)))
        for thread in OVERFLOW.findall(self.errors()):
            self.ended[thread] = "failed", "it has overflowed its stack"

    def report(self, file: TextIO) -> None:
        for test, why in NOT_RUN.findall(self.errors()):
            print(f"NOT RUN: {test}: {why}")
            if self.ended.get(test, ("", ""))[0] != "failed":
                self.ended[test] = "skipped", why
        for test, (kind, detail) in self.ended.items():
            for line in detail.splitlines() or [""]:
                file.write(f"{kind}\t{test}\t{line}\n")


def follow(tests: "subprocess.Popen[bytes]", stdout: Path, results: Results) -> None:
    """Reads the harness's lines until the binary ends, or until a test has taken too long."""
    timeout, rest, has_ended = float(os.environ.get("TEST_TIMEOUT") or 900), b"", False
    heard = time.monotonic()
    with stdout.open("rb") as output:
        while not has_ended:
            time.sleep(0.1)
            has_ended = tests.poll() is not None
            *lines, rest = (rest + output.read()).split(b"\n")
            for line in lines:
                results.take(line.decode(errors="replace"))
            if lines:
                heard = time.monotonic()
            elif time.monotonic() - heard > timeout:
                # With one thread, the harness names a test when it begins, and says nothing until it ends.
                print(rest.decode(errors="replace"), f"no test has ended within {timeout:g} s")
                return
            for test, began in results.slow.items():
                if time.monotonic() - began > timeout:
                    results.ended[test] = "failed", f"it has not ended within {timeout:g} s\n{results.panics(test)}"
                    return


def main(command: list[str], directory: Path, report: TextIO) -> int:
    variables = {"RUST_TEST_THREADS": str(max(2, len(os.sched_getaffinity(0)))), **os.environ}
    if os.environ.get("TEST_TIMES"):
        # The harness tells times only by an unstable option.
        command, variables["RUSTC_BOOTSTRAP"] = [*command, "-Zunstable-options", "--report-time"], "1"
    # These are files, because a process that a test leaves behind would keep a pipe open.
    stdout, results = directory / "stdout", Results(directory / "stderr")
    with stdout.open("ab") as out, results.stderr.open("ab") as errors:
        tests = subprocess.Popen(
            [*command, "--nocapture"], env=variables, stdin=subprocess.DEVNULL, stdout=out, stderr=errors
        )
    # A signal ends only the tests, so that their results are still reported.
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: tests.kill())
    try:
        follow(tests, stdout, results)
    finally:
        tests.kill()
    has_passed = tests.wait() == 0 and results.is_complete
    if not has_passed:
        results.show_failure()
    if tests.returncode < 0 or not results.is_complete:
        how = f"by signal {-tests.returncode}" if tests.returncode < 0 else f"with the status {tests.returncode}"
        results.ended[Path(command[0]).name] = "failed", f"this binary ended {how}, so its remaining tests did not run"
    results.report(report)
    return int(not has_passed)


if __name__ == "__main__":
    # Each line is one write, because the simulation appends to the report at the same time.
    with tempfile.TemporaryDirectory() as name, open(os.environ.get("TEST_REPORT") or os.devnull, "a", 1) as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        sys.exit(main(sys.argv[1:], Path(name), file))
