"""What the tests of deployments share: the manifests, commands, and waiting."""

import atexit
import functools
import os
import shutil
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
BINARY = os.environ["QUORING_BINARY"]

# Generous: only a failing test waits this long.
DEADLINE_SECONDS = 120

MANIFESTS = {
    (manifest["kind"], manifest["metadata"]["name"]): manifest
    for manifest in yaml.safe_load_all((ROOT / "deploy/kubernetes.yaml").read_text())
}
STATEFUL_SET = MANIFESTS["StatefulSet", "quoring"]


def attempt(*command, **options):
    """Runs a command, which may fail."""
    return subprocess.run(command, capture_output=True, text=True, timeout=3 * DEADLINE_SECONDS, **options)


def run(*command, **options):
    """Runs a command that must succeed, and returns its output."""
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{command} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def tool(name, *arguments):
    """Returns the path that a script of .ci/tools prints, or skips the test if this machine cannot have that tool."""
    done = attempt(ROOT / ".ci/tools" / name, *arguments)
    if done.returncode == 3:
        raise unittest.SkipTest(f"NOT RUN: {done.stderr.strip()}")
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@functools.cache
def packages():
    """Returns the directory with the binary's packages, which are built once."""
    dist = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, dist)
    run(ROOT / "deploy/package", "--binary", BINARY, "--out", dist)
    return dist


def eventually(check):
    """Repeats a check until its assertions hold, and returns its result."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while True:
        try:
            return check()
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.25)
