"""Three nodes on this machine, and the resources that they and the commands use."""

import contextlib
import http.client
import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

WAIT_SECONDS = 3600


def ask(port: int, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    """Makes one attempt. The status is 0 if there is no response."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        try:
            connection.request(method, path, body)
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            return 0, b""


def wait(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.3)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def numbers(path: str) -> dict[str, int]:
    rows = (line.replace(":", " ").split() for line in Path(path).read_text().splitlines())
    return {row[0]: int(row[1]) for row in rows if len(row) > 1 and row[1].isdigit()}


class Usage(NamedTuple):
    seconds: float
    cpu_seconds: float
    read_bytes: float  # from files, whether or not the kernel had cached them
    written_bytes: float
    sent_bytes: float  # over the loopback device, by any process
    read_by_commands: float


class Machines:
    def __init__(self, binary: Path, root: Path, settings: str, options: list[str]) -> None:
        self.binary, self.root, self.options = binary.resolve(), root, options
        self.ports = [free_port() for _ in range(3)]
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        (root / "cluster.toml").write_text(f"[cluster]\n{settings}\n")

    def start(self, port: int, *options: str) -> None:
        peers = [] if "--join" in options else ["--peers", ",".join(f"127.0.0.1:{it}" for it in self.ports)]
        command = [str(self.binary), "serve", str(port), str(port), *peers, *options, *self.options]
        with (self.root / f"{port}.log").open("a") as log:
            self.running[port] = subprocess.Popen(command, cwd=self.root, stderr=log)

    def stop(self, port: int) -> None:
        node = self.running.pop(port)
        node.terminate()
        node.wait()

    def destroy(self, *ports: int) -> None:
        for port in ports:
            node = self.running.pop(port)
            node.kill()
            node.wait()
            shutil.rmtree(self.root / str(port), ignore_errors=True)

    def command(self, *words: str) -> None:
        command = [str(self.binary), *words, f"--server=127.0.0.1:{self.ports[0]}"]
        subprocess.run(command, cwd=self.root, check=True, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)

    def get(self, path: str) -> dict[str, Any]:
        status, body = ask(self.ports[0], "GET", path)
        return json.loads(body) if status == 200 else {}

    def usage(self) -> Usage:
        # The kernel adds the counters of a child that has ended to those of its parent.
        pids = [node.pid for node in self.running.values()]
        files = [numbers(f"/proc/{pid}/io") for pid in [os.getpid(), *pids]]
        cpu = sum(os.times()[2:4]) + sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)
        read, written = (sum(it[name] for it in files) for name in ("rchar", "write_bytes"))
        return Usage(time.monotonic(), cpu, read, written, numbers("/proc/net/dev")["lo"], files[0]["rchar"])

    def largest_memory_bytes(self) -> int:
        sizes = [0]
        for node in list(self.running.values()):
            with contextlib.suppress(OSError):
                sizes.append(numbers(f"/proc/{node.pid}/status").get("VmRSS", 0) << 10)
        return max(sizes)
