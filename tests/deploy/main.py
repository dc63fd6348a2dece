"""Runs the tests of this folder, and appends the time of each to the file $TEST_TIMES, as .ci/timed does."""

import os
import signal
import sys
import time
import unittest
from pathlib import Path


class TimedResult(unittest.TextTestResult):
    def startTest(self, test):
        self.began = time.monotonic()
        super().startTest(test)

    def stopTest(self, test):
        super().stopTest(test)
        with open(os.environ.get("TEST_TIMES") or os.devnull, "a") as times:
            print(f"{time.monotonic() - self.began:.3f} {test.id()}", file=times)


class TimedRunner(unittest.TextTestRunner):
    resultclass = TimedResult


if __name__ == "__main__":
    # .ci/test ends its steps by SIGTERM. On SIGINT, unittest lets the running test remove its containers.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    arguments = ["discover", "--verbose", "--catch", "-s", str(Path(__file__).parent), *sys.argv[1:]]
    unittest.main(module=None, argv=[sys.argv[0], *arguments], testRunner=TimedRunner)
