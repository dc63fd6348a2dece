"""Runs the tests of a folder, and appends each result to the file $TEST_REPORT, as .ci/timed.py does."""

import fcntl
import os
import signal
import sys
import time
import unittest
from pathlib import Path


def report(kind, name, detail=""):
    with open(os.environ.get("TEST_REPORT") or os.devnull, "a") as file:
        for line in detail.splitlines() or [""]:
            print(kind, name, line, sep="\t", file=file)


class ReportedResult(unittest.TextTestResult):
    def startTest(self, test):
        self.began = time.monotonic()
        super().startTest(test)

    def addSuccess(self, test):
        super().addSuccess(test)
        report("passed", test.id(), f"{time.monotonic() - self.began:.3f}")

    def stopTestRun(self):
        super().stopTestRun()
        for test, why in self.skipped:
            report("skipped", test.id(), why.removeprefix("NOT RUN: "))
        for test, traceback in self.errors + self.failures:
            report("failed", test.id(), "\n".join(traceback.splitlines()[-6:]))


class ReportingRunner(unittest.TextTestRunner):
    resultclass = ReportedResult


if __name__ == "__main__":
    # CI ends a run by SIGTERM. On SIGINT, unittest lets the running test remove its containers.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    arguments = ["discover", "--verbose", "--catch", "-s", str(Path(__file__).parent), *sys.argv[1:]]
    # The summary of an interrupted run waits for this lock.
    with open(os.environ.get("TEST_REPORT") or os.devnull, "a") as locked:
        fcntl.flock(locked, fcntl.LOCK_SH)
        unittest.main(module=None, argv=[sys.argv[0], *arguments], testRunner=ReportingRunner)
