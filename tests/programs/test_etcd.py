"""etcdctl and control planes of Kubernetes on etcd's API, with the commands of the guide."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from control_plane import DEPLOYMENTS, PATIENCE_SECONDS, PODS, ControlPlane, Traffic
from nodes import Cluster, Node, free_port
from programs import ROOT, Workplace, ask

TENANTS = ["team-a", "team-b", "team-c"]


class EtcdTest(Workplace):
    page = "etcd.md"

    def setUp(self) -> None:
        found = subprocess.run([ROOT / ".ci/tools/kubernetes"], capture_output=True, text=True)
        if found.returncode == 3:
            self.skipTest(f"NOT RUN: {found.stderr.strip()}")
        self.assertEqual(found.returncode, 0, found.stderr)
        super().setUp()
        (self.dir / "quoring").symlink_to(os.environ["CLIENTS_QUORING"])
        self.env["PATH"] = f"{self.dir}:{found.stdout.strip()}:/usr/bin:/bin"
        self.env |= {"ETCDCTL_DIAL_TIMEOUT": "60s", "ETCDCTL_COMMAND_TIMEOUT": "60s"}

    def shell(self, script: str) -> str:
        return self.execute("sh", "-euc", script)

    def start_secure_cluster(self) -> None:
        self.cluster = cluster = Cluster(has_tls=True, flags=["--tls-client-auth=optional"])
        self.addCleanup(cluster.close)
        self.port = cluster.nodes[0].port
        (self.dir / "tls").symlink_to(cluster.dir / "tls")
        self.env |= {"QUORING_SERVER": ",".join(cluster.urls), "QUORING_CA": cluster.ca}
        self.env["QUORING_TOKEN"] = cluster.root = self.shell("quoring auth enable").strip()
        self.shell("quoring settings set token_cache_ttl=10m")

    def start_etcd(self, name: str) -> tuple[str, subprocess.Popen[bytes]]:
        port = free_port()
        url = f"http://127.0.0.1:{port}"
        flags = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--data-dir={name}"]
        process = self.start(name, "etcd", *flags, f"--listen-peer-urls=http://127.0.0.1:{free_port()}")
        self.until("etcd has a leader", lambda: ask(port, "GET", "/health")[0] == 200)
        return url, process


class Etcdctl(EtcdTest):
    def test_the_sample_cluster_needs_no_certificate(self) -> None:
        config, ports = (ROOT / "cluster.toml").read_text(), {"8001": self.port}
        for port in re.findall(r"(?m)^port = (\d+)", config):
            ports.setdefault(port, next(free for free in iter(free_port, 0) if free not in ports.values()))
            config = config.replace(f"port = {port}", f"port = {ports[port]}")
        (self.dir / "cluster.toml").write_text(config)
        self.addCleanup(self.shell, "quoring down")
        self.shell("quoring up --detach --wait")
        self.assertEqual(self.shell(self.guide("etcdctl")).split(), ["OK", "a", "b"])
        self.assertIn('"version":"2","value":"Yg=="', self.shell(self.guide("json")))

    def read(self, etcdctl: str) -> dict[str, Any]:
        return json.loads(self.shell(f"{etcdctl} get --prefix /registry/ -w json"))

    def mirror(self, command: str, source: str, target: str) -> None:
        """Runs a mirror until it has copied the keys, and has then followed a put and a delete."""

        def values(etcdctl: str) -> dict[str, str]:
            return {kv["key"]: kv.get("value") for kv in self.read(etcdctl).get("kvs", [])}

        process = self.start("mirror", *shlex.split(command))
        self.until("the keys are copied", lambda: values(target) == values(source))
        for change in ["put /registry/later value", "del /registry/later"]:
            self.shell(f"{source} {change}")
            self.until(f"the mirror follows: {change}", lambda: values(target) == values(source))
        self.kill(process)

    def test_keys_move_from_etcd_and_back(self) -> None:
        self.start_secure_cluster()
        url, etcd = self.start_etcd("first.etcd")
        there = f"etcdctl --endpoints {url}"
        here = f"etcdctl --endpoints {self.cluster.urls[0]} --cacert tls/ca.pem"
        here += " --cert tls/team-a.pem --key tls/team-a.key"
        (self.dir / "value").write_bytes(os.urandom(1 << 20))
        lease = self.shell(f"{there} lease grant 3600").split()[1]
        for put in ["large <value", "'é b' ''", f"leased value --lease {lease}"]:
            self.shell(f"{there} put /registry/{put}")

        create = "quoring keyspace create team-a --min-revision 900000000"
        self.shell(create)
        files = "--dest-cacert tls/ca.pem --dest-cert tls/team-a.pem --dest-key tls/team-a.key"
        self.mirror(f"{there} make-mirror 127.0.0.1:{self.port} {files}", there, here)
        copies = self.read(here)["kvs"]
        self.assertEqual([kv.get("lease") for kv in copies], [None] * 3)
        self.assertGreater(min(kv["mod_revision"] for kv in copies), int(create.split()[-1]))

        self.assertEqual(self.shell(f"{there} del --prefix /registry/").strip(), "3")
        self.mirror(f"{here} make-mirror {url}", here, there)

        self.shell(f"{there} put /registry/leased again --lease {lease}")
        command = ["quoring", "keyspace", "import", "team-a", "first.etcd/member/snap/db", "--yes"]
        self.assertIn("etcd still writes", self.execute(*command, code=1))
        earlier = (self.dir / "first.etcd/member/snap/db").read_bytes()
        self.shell(f"{there} put /last write")
        originals = self.read(there)["kvs"]
        etcd.terminate()
        etcd.wait()
        shutil.copytree(self.dir / "first.etcd", self.dir / "crashed.etcd")
        (self.dir / "crashed.etcd/member/snap/db").write_bytes(earlier)
        crashed = ["quoring", "keyspace", "import", "team-a", "crashed.etcd", "--yes"]
        self.assertIn("only etcd's WAL has", self.execute(*crashed, code=1))
        (self.dir / "crashed.etcd/member/wal").rename(self.dir / "own-disk")
        self.assertIn("only etcd's WAL has", self.execute(*crashed, "--wal-dir", "own-disk", code=1))
        self.assertIn("has no file", self.execute(*crashed, "--wal-dir", "crashed.etcd", code=1))
        for file in (self.dir / "own-disk").glob("*.wal"):
            file.write_bytes(file.read_bytes().replace(b"/last", b"/lost"))
        self.assertIn("a record is damaged", self.execute(*crashed, "--wal-dir", "own-disk", code=1))
        for file in (self.dir / "own-disk").glob("*.wal"):
            file.write_bytes(file.read_bytes()[:256])
        self.assertIn("ends before the database", self.execute(*crashed, "--wal-dir", "own-disk", code=1))
        (self.dir / "crashed.etcd/member/snap/0000000000ffffff.snap.db").touch()
        self.assertIn("this member was behind", self.execute(*crashed, code=1))
        self.execute(*command)
        self.assertEqual([kv.get("lease") for kv in self.read(here)["kvs"]], [None, int(lease, 16), None])
        self.assertEqual(self.read(here)["kvs"], originals)
        self.assertEqual(self.shell(f"{self.guide('password')}{here} get a").split(), ["OK", "a", "b"])


class Kubernetes(EtcdTest):
    def test_kubeadm_accepts_the_store(self) -> None:
        self.enter_own_network()
        # kubeadm refuses to advertise an address of loopback.
        subprocess.run(["ip", "address", "add", "192.0.2.1/32", "dev", "lo"], check=True)
        self.start_secure_cluster()
        servers, *files = (line.partition("=")[2] for line in self.shell(self.guide("tenant")).splitlines())
        external = dict(zip(["caFile", "certFile", "keyFile"], files, strict=True), endpoints=servers.split(","))
        node = {"name": "localhost", "criSocket": f"unix://{self.dir}/none", "imagePullPolicy": "Never"}
        parts = {
            "InitConfiguration": {"localAPIEndpoint": {"advertiseAddress": "192.0.2.1"}, "nodeRegistration": node},
            "ClusterConfiguration": {"kubernetesVersion": "v1.34.0", "etcd": {"external": external}},
        }
        texts = (json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": kind, **it}) for kind, it in parts.items())
        (self.dir / "kubeadm.yaml").write_text("\n---\n".join(texts))
        # With this PATH, it starts no program of the machine. Its other checks are about that machine.
        kubeadm = "k=$(command -v kubeadm); PATH=$PWD KUBEADM_INIT_DRYRUN_DIR=$PWD $k init phase preflight --dry-run"
        printed = self.shell(f"{kubeadm} --config kubeadm.yaml --ignore-preflight-errors=all -v=1 2>&1")
        self.assertIn("external etcd version", printed)
        self.assertNotIn("ExternalEtcd", printed)

    def test_a_control_plane_moves_from_etcd_and_back(self) -> None:
        self.start_secure_cluster()
        url, etcd = self.start_etcd("first.etcd")
        plane = ControlPlane(self, "team-a", [f"--etcd-servers={url}"])
        plane.deploy("before")
        flags, pods = self.shell(self.guide("tenant")).splitlines(), plane.cached(PODS)
        plane.stop_apiserver()
        self.shell(self.guide("move").replace("127.0.0.1:2379", url))
        self.kill(etcd)
        plane.start_apiserver(flags)
        plane.deploy("between")
        pods |= plane.cached(PODS)
        plane.stop_apiserver()
        # In conda-forge's etcd 3.4, etcdctl restores a snapshot, and cannot raise its revision.
        self.shell(self.guide("back").replace("etcdutl", "etcdctl").partition("--bump-revision")[0])
        plane.start_apiserver([f"--etcd-servers={self.start_etcd('restored.etcd')[0]}"])
        plane.deploy("after")
        self.assertEqual((pods - plane.cached(PODS), len(plane.cached(PODS))), (set(), 6))

    def test_control_planes_outlast_faults_and_a_restore(self) -> None:
        self.start_secure_cluster()
        self.planes = [
            ControlPlane(self, name, self.shell(self.guide("tenant").replace("team-a", name)).splitlines())
            for name in TENANTS
        ]
        self.apps: list[str] = []
        self.traffic = [Traffic(plane) for plane in self.planes]
        self.reconcile("first")
        for name in TENANTS:
            self.leader(name).kill()
            self.reconcile(f"killed-{name}")
            self.cluster.heal()
        self.leader(TENANTS[0]).signal(signal.SIGSTOP)
        self.reconcile("paused")
        self.cluster.heal()
        self.move_shard(TENANTS[0])

        # The other tenants' watches have to outlast the restore too.
        self.traffic.pop(0).finish()
        self.restore(self.planes[0])
        for traffic in self.traffic:
            traffic.finish()
            self.until_cached(traffic.plane, DEPLOYMENTS, self.deployments(traffic.plane))

    def reconcile(self, app: str) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda plane: plane.deploy(app), self.planes))
        self.apps.append(app)
        for traffic in self.traffic:
            traffic.advance()

    def deployments(self, plane: ControlPlane) -> set[str]:
        return {f"{plane.name}-{app}" for app in self.apps}

    def until_cached(self, plane: ControlPlane, path: str, names: set[str]) -> None:
        self.until(f"{plane.name} has cached just {names}", lambda: plane.cached(path) == names, PATIENCE_SECONDS)

    def get(self, path: str) -> Any:
        return self.cluster.nodes[0].must("GET", path)

    def shard(self, keyspace: str) -> dict[str, Any]:
        number = self.get(f"/cluster/keyspaces/{keyspace}")["shard"]
        return next(shard for shard in self.get("/cluster")["shards"] if shard["id"] == number)

    def leader(self, keyspace: str) -> Node:
        leader = self.until("the shard has a leader", lambda: self.shard(keyspace)["leader"])
        [address] = [worker["addr"] for worker in self.get("/cluster")["workers"] if worker["id"] == leader]
        return next(node for node in self.cluster.nodes if node.url.endswith(address))

    def move_shard(self, keyspace: str) -> None:
        """Moves the replica of the shard's leader to a new worker, which no apiserver knows."""
        old = self.until("the shard has a leader", lambda: self.shard(keyspace)["leader"])
        flags = ["--id=added", f"--join=127.0.0.1:{self.port}", "--threads=1", "--disk-reserve=64MiB"]
        self.start("added", "quoring", "serve", str(free_port()), "added", *flags, *self.cluster.flags)
        self.until("the worker has joined", lambda: sum(it["active"] for it in self.get("/cluster")["workers"]) == 4)
        self.cluster.nodes[0].must("POST", f"/cluster/workers/{old}/drain")
        self.reconcile("moving")
        self.until("the move is over", lambda: {old, "added"} & set(self.shard(keyspace)["voters"] or []) == {"added"})
        self.reconcile("moved")

    def restore(self, plane: ControlPlane) -> None:
        """Undoes a creation and a delete under the running apiserver, which gets no event for either."""
        deployments, pods = self.deployments(plane), plane.cached(PODS)
        self.execute("quoring", "backup", "create", str(self.dir / "backup"))
        self.reconcile("late")
        plane.must("DELETE", f"{DEPLOYMENTS}/{plane.name}-first", statuses=(200, 404))
        self.until_cached(plane, DEPLOYMENTS, self.deployments(plane) - {f"{plane.name}-first"})
        self.shell(f"quoring restore backup --keyspace {plane.name} --yes")
        self.until_cached(plane, DEPLOYMENTS, deployments)
        self.until_cached(plane, PODS, pods)
        self.reconcile("restored")
