"""Three real nodes on loopback, and plain requests to them."""

import http.client
import json
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

HEAL_SECONDS = 60


def free_port() -> int:
    # The kernel gives no port below 32768 to an outgoing connection, so a node can have its port back after a restart.
    while True:
        with socket.socket() as probe:
            port = random.randrange(30000, 32768)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port


def eventually(what: str, check: Callable[[], T], seconds: float = HEAL_SECONDS) -> T:
    """Polls until `check` returns something true."""
    deadline = time.monotonic() + seconds
    while not (result := check()):
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {seconds} s: {what}")
        time.sleep(0.05)
    return result


def dying_with_caller(command: list[str]) -> list[str]:
    return ["setpriv", "--pdeathsig", "KILL", *command] if shutil.which("setpriv") else command


class Node:
    def __init__(self, cluster: "Cluster", port: int) -> None:
        self.port = port
        self.url = f"{'https' if cluster.ca else 'http'}://127.0.0.1:{port}"
        self.process: subprocess.Popen[bytes] | None = None
        # A firewall can tell nodes apart by their groups.
        self.group: int | None = None
        self.zone: str | None = None
        self._cluster = cluster

    def start(self) -> None:
        cluster = self._cluster
        peers = ",".join(f"127.0.0.1:{node.port}" for node in cluster.nodes)
        command = [cluster.binary, "serve", str(self.port), f"node-{self.port}", "--peers", peers, "--threads", "1"]
        command += cluster.flags + (["--zone", self.zone] if self.zone else [])
        with open(cluster.dir / f"{self.port}.log", "ab") as log:
            self.process = subprocess.Popen(
                dying_with_caller(command), cwd=cluster.dir, stdout=log, stderr=log, group=self.group
            )

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process = None

    def signal(self, number: signal.Signals) -> None:
        assert self.process
        self.process.send_signal(number)

    def ask(self, method: str, path: str, body: Any = None) -> tuple[int, bytes]:
        """Returns the status and the body of an answer. The status is 0 if there is none."""
        cluster = self._cluster
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=10)
        if cluster.ca:
            context = ssl.create_default_context(cafile=cluster.ca)
            connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=10, context=context)
        headers = {"Authorization": f"Bearer {cluster.root}"} if cluster.root else {}
        try:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict | list) else body, headers)
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            return 0, b""
        finally:
            connection.close()

    def must(self, method: str, path: str, body: Any = None) -> Any:
        """Repeats a request until it succeeds, and returns its JSON or its text."""
        answers = []

        def succeeds() -> bool:
            answers.append(self.ask(method, path, body))
            assert not 400 <= answers[-1][0] < 409, answers[-1]
            return 200 <= answers[-1][0] < 300

        eventually(f"{method} {path} succeeds", succeeds)
        text = answers[-1][1].decode()
        return json.loads(text) if text.startswith(("{", "[")) else text


class Cluster:
    def __init__(
        self,
        *,
        has_tls: bool = False,
        partitioner: str = "xxh3",
        shards: int = 3,
        flags: Sequence[str] = (),
        zones: Sequence[str] = (),
    ) -> None:
        self.binary = os.environ["CLIENTS_QUORING"]
        self.dir = Path(tempfile.mkdtemp(prefix="quoring-clients-"))
        self.root: str | None = None
        self.ca = str(self.dir / "tls/ca.pem") if has_tls else None
        self.flags = list(flags)
        if has_tls:
            self.flags += ["--tls-cert", "tls/node.pem", "--tls-key", "tls/node.key", "--tls-ca", "tls/ca.pem"]
        ports: set[int] = set()
        while len(ports) < 3:
            ports.add(free_port())
        self.nodes = [Node(self, port) for port in ports]
        for node, zone in zip(self.nodes, zones, strict=False):
            node.zone = zone
        self.urls = [node.url for node in self.nodes]
        settings = f'[cluster]\nshards = {shards}\nauto_shards = false\nping_interval = "500ms"\n'
        settings += f'disk_reserve = "64MiB"\npartitioner = "{partitioner}"\n'
        (self.dir / "cluster.toml").write_text(settings + "".join(f"[[node]]\nport = {port}\n" for port in ports))
        for words in (["ca"], ["node", "127.0.0.1", "--name", "node"]) if has_tls else ():
            subprocess.run([self.binary, "cert", *words], cwd=self.dir, check=True, capture_output=True)
        self.heal()

    def heal(self) -> None:
        """Starts or resumes all nodes, and waits until every shard has a leader and three voters."""
        for node in self.nodes:
            if node.process:
                node.signal(signal.SIGCONT)
            else:
                node.start()

        def is_healthy() -> bool:
            if any(node.ask("GET", "/readyz?check=caught-up")[0] != 200 for node in self.nodes):
                return False
            shards = self.nodes[0].must("GET", "/cluster")["shards"]
            return bool(shards) and all(shard["leader"] and len(shard["voters"] or []) == 3 for shard in shards)

        eventually("the cluster is healthy", is_healthy)

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
        shutil.rmtree(self.dir)
