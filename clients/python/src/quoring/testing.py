"""A throw-away node for the tests of an application. `pytest_plugin` offers it as a fixture."""

from __future__ import annotations

import contextlib
import http.client
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from . import _checks
from ._values import Duration

__all__ = ["node"]

_STARTS = 3
"""Another process may take a free port before the node does."""


def _answer(port: int, path: str) -> bytes | None:
    with (
        contextlib.suppress(OSError, http.client.HTTPException),
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=2)) as connection,
    ):
        connection.request("GET", path)
        with connection.getresponse() as response:
            return response.read() if response.status == 200 else None
    return None


def _is_ready(port: int, name: str) -> bool:
    # The name tells this node from that of another test on the same port.
    is_serving = _answer(port, "/readyz?check=linearizable") is not None
    return is_serving and name.encode() in (_answer(port, "/cluster") or b"")


@contextlib.contextmanager
def node(binary: str | os.PathLike[str] = "quoring", *, timeout: Duration = 60) -> Iterator[str]:
    """Runs an empty node on loopback during a `with` block, and gives its URL. The node keeps its data in memory.

    `binary` is a path, or a name on the PATH. If the node is not ready within `timeout`, a `RuntimeError` has its log.
    """
    deadline = time.monotonic() + _checks.seconds(timeout, "timeout")
    if not (program := shutil.which(binary)):
        raise FileNotFoundError(f"cannot find the program {os.fspath(binary)!r}; put Quoring's binary on the PATH")
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("QUORING_", "OTEL_"))}
    for _ in range(_STARTS):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port, name = probe.getsockname()[1], f"test-{os.urandom(8).hex()}"
        with tempfile.TemporaryDirectory(prefix="quoring-") as folder, Path(folder, "log").open("wb") as log:
            Path(folder, "cluster.toml").write_text(f'[cluster]\nname = "{name}"\ndisk_reserve = "0B"\n')
            command = [os.path.abspath(program), "serve", str(port), "--no-persistence", "--threads", "2"]
            with subprocess.Popen(command, cwd=folder, env=variables, stdout=log, stderr=log) as process:
                try:
                    while process.poll() is None and time.monotonic() < deadline:
                        if _is_ready(port, name):
                            yield f"http://127.0.0.1:{port}"
                            return
                        time.sleep(0.02)
                finally:
                    process.kill()
            output = Path(log.name).read_text(errors="replace")
        if time.monotonic() >= deadline:
            break
    raise RuntimeError(f"the node of {program} has not become ready; its log ends with:\n{output[-4000:]}")
