"""A control plane of Kubernetes on loopback, and a client that keeps writing to it and watching it."""

import contextlib
import http.client
import itertools
import json
import secrets
import ssl
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from nodes import free_port
from programs import Workplace

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
PODS = "/api/v1/namespaces/default/pods"
WRITTEN = "fieldSelector=metadata.name!%3Dkube-root-ca.crt"
REPLICAS = 2
PATIENCE_SECONDS = 600
BROKEN = (OSError, http.client.HTTPException)


class ControlPlane:
    """No kubelet runs, so a pod gets no further than to its node."""

    def __init__(self, test: Workplace, name: str, etcd_flags: list[str]) -> None:
        self.test, self.name, self.port, self.token = test, name, free_port(), secrets.token_hex()
        key, cert = f"{name}.key", f"{name}.crt"
        request = f"req -x509 -newkey rsa:2048 -nodes -keyout {key} -out {cert} -subj /CN={name}"
        test.execute("openssl", *request.split(), "-addext", "subjectAltName=IP:127.0.0.1")
        self.tls = ssl.create_default_context(cafile=test.dir / cert)
        (test.dir / f"{name}.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        self.programs = {}
        self.flags = (
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={cert}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={name}.csv",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://127.0.0.1",
            "--service-cluster-ip-range=10.0.0.0/24",
            # The lists and the watch of `Traffic` then come from the store itself.
            "--watch-cache-sizes=configmaps#0",
        )
        self.start_apiserver(etcd_flags)
        self.create("/api/v1/nodes", name, status={"capacity": {"pods": "100"}})
        self.start_controllers(cert)

    def start(self, program: str, *flags: str) -> None:
        self.programs[program] = self.test.start(f"{self.name}-{program}", program, *flags)

    def start_apiserver(self, etcd_flags: list[str]) -> None:
        self.start("kube-apiserver", *etcd_flags, *self.flags)
        self.test.until(f"{self.name} is ready", lambda: self.ask("GET", "/readyz")[0] == 200, PATIENCE_SECONDS)

    def stop_apiserver(self) -> None:
        self.test.kill(self.programs.pop("kube-apiserver"))

    def start_controllers(self, cert: str) -> None:
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": cert}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.test.dir / f"{self.name}.json").write_text(json.dumps(config))
        flags = [f"--kubeconfig={self.name}.json", "--secure-port=0"]
        # Both programs exit when they cannot renew their lease in time, and nothing here would start them again.
        flags += ["--leader-elect-lease-duration=6m", "--leader-elect-renew-deadline=5m"]
        key, plugins = f"--service-account-private-key-file={self.name}.key", f"--flex-volume-plugin-dir={self.name}"
        self.start("kube-controller-manager", *flags, key, plugins)
        self.start("kube-scheduler", *flags)

    @contextlib.contextmanager
    def open(self, method: str, path: str, body: Any = None, timeout: int = 20) -> Iterator[http.client.HTTPResponse]:
        for program, process in self.programs.items():
            assert process.poll() is None, f"the {program} of {self.name} has ended"
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=timeout, context=self.tls)
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), {"Authorization": f"Bearer {self.token}"})
            yield connection.getresponse()

    def ask(self, method: str, path: str, body: Any = None) -> tuple[int, bytes]:
        """Returns the status and the body of an answer. The status is 0 if there is none."""
        try:
            with self.open(method, path, body) as response:
                return response.status, response.read()
        except BROKEN:
            return 0, b""

    def must(self, method: str, path: str, body: Any = None, statuses: tuple[int, ...] = (200,)) -> Any:
        """Repeats a request until it gets one of these statuses, and returns its JSON."""

        def answer() -> Any:
            status, content = self.ask(method, path, body)
            return status in statuses and json.loads(content)

        return self.test.until(f"{self.name} answers {method} {path}", answer, PATIENCE_SECONDS)

    def create(self, path: str, name: str, **fields: Any) -> None:
        # An attempt without an answer may have made the object.
        self.must("POST", path, {"metadata": {"name": name}, **fields}, (201, 409))

    def cached(self, path: str) -> set[str]:
        """Returns the names in the apiserver's cache, which this kind of list does not check against the store."""
        return {item["metadata"]["name"] for item in self.must("GET", f"{path}?resourceVersion=0")["items"]}

    def deploy(self, app: str) -> None:
        """Creates a Deployment, and waits until its pods are scheduled."""
        pod = {"containers": [{"name": "app", "image": "app.invalid/app"}], "terminationGracePeriodSeconds": 0}
        # The controllers taint a node without a kubelet.
        pod["tolerations"] = [{"operator": "Exists"}]
        template = {"metadata": {"labels": {"app": app}}, "spec": pod}
        spec = {"replicas": REPLICAS, "selector": {"matchLabels": {"app": app}}, "template": template}
        self.create(DEPLOYMENTS, f"{self.name}-{app}", spec=spec)

        def is_scheduled() -> bool:
            pods = self.must("GET", f"{PODS}?labelSelector=app%3D{app}")["items"]
            return [pod["spec"].get("nodeName") for pod in pods] == [self.name] * REPLICAS

        self.test.until(f"{self.name} has scheduled the pods of {app}", is_scheduled, PATIENCE_SECONDS)


def stamp(item: dict[str, Any]) -> tuple[int, str]:
    return int(item["metadata"]["resourceVersion"]), item["metadata"]["name"]


class Traffic:
    """Creates ConfigMaps, and watches them. A broken watch resumes after its last event, and never lists again."""

    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane
        self.acknowledged: list[tuple[int, str]] = []
        self.seen: list[tuple[int, str]] = []
        self.stop_writing, self.stop_watching = threading.Event(), threading.Event()
        pool = plane.test.enterContext(ThreadPoolExecutor(2))
        plane.test.addCleanup(self.stop_writing.set)
        plane.test.addCleanup(self.stop_watching.set)
        plane.must("GET", f"{CONFIG_MAPS}/kube-root-ca.crt")
        self.watcher = pool.submit(self.watch, plane.must("GET", CONFIG_MAPS)["metadata"]["resourceVersion"])
        self.writer = pool.submit(self.write)

    def write(self) -> None:
        for number in itertools.takewhile(lambda _: not self.stop_writing.wait(0.2), itertools.count()):
            status, content = self.plane.ask("POST", CONFIG_MAPS, {"metadata": {"name": f"{self.plane.name}-{number}"}})
            assert status != 409, f"a write was sent twice: {content!r}"
            if status == 201:
                self.acknowledged.append(stamp(json.loads(content)))

    def watch(self, version: str) -> None:
        while not self.stop_watching.wait(0.2):
            path = f"{CONFIG_MAPS}?watch=1&resourceVersion={version}"
            with contextlib.suppress(*BROKEN), self.plane.open("GET", path, timeout=60) as response:
                for event in map(json.loads, response if response.status == 200 else []):
                    if self.stop_watching.is_set() or event["type"] == "ERROR" and event["object"]["code"] != 410:
                        break
                    assert event["type"] == "ADDED", event
                    self.seen.append(stamp(event["object"]))
                    version = event["object"]["metadata"]["resourceVersion"]

    def advance(self) -> None:
        """Waits until a further write is acknowledged, and the watch has come as far."""
        count = len(self.acknowledged)

        def has_advanced() -> bool:
            for task in self.writer, self.watcher:
                if task.done():
                    task.result()
            return len(self.acknowledged) > count and self.seen[-1:] >= [self.acknowledged[count]]

        self.plane.test.until(f"{self.plane.name} is written and watched", has_advanced, PATIENCE_SECONDS)

    def finish(self) -> None:
        """Checks that the store has all acknowledged objects and no foreign one, and that the watch saw just those."""
        test, acknowledged = self.plane.test, set(self.acknowledged)
        stored = sorted(map(stamp, self.plane.must("GET", f"{CONFIG_MAPS}?{WRITTEN}")["items"]))
        self.advance()
        self.stop_watching.set()
        self.watcher.result()
        self.stop_writing.set()
        self.writer.result()
        test.assertEqual(acknowledged - set(stored), set())
        test.assertEqual(self.seen[: len(stored)], stored)
        test.assertEqual({name.rpartition("-")[0] for _, name in stored}, {self.plane.name})
