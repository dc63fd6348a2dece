"""Patroni with PostgreSQL and synchronous replication, while Quoring's nodes and its shard are disturbed."""

import base64
import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import threading
import time

import psycopg2
import yaml
from nodes import dying_with_caller, free_port
from programs import ProgramTest, ask

# The lowest that Patroni allows.
TTL_SECONDS = 20
NAMES = ["a", "b"]


class PatroniTest(ProgramTest):
    def store_settings(self):
        return self.guide("patroni")

    def configure(self, name):
        api, database = (f"127.0.0.1:{port}" for port in self.ports[name])
        dcs = {"ttl": TTL_SECONDS, "loop_wait": 2, "retry_timeout": 8, "postgresql": {"use_pg_rewind": True}}
        settings = {
            **yaml.safe_load(self.store_settings()),
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {**dcs, "synchronous_mode": True, "synchronous_mode_strict": True}},
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "data_dir": str(self.dir / name),
                "pgpass": str(self.dir / f"{name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replica"}},
                "pg_hba": [f"host {which} all 127.0.0.1/32 trust" for which in ["all", "replication"]],
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
            },
        }
        (self.dir / f"{name}.yml").write_text(json.dumps(settings))

    def start_member(self, name):
        self.members[name] = self.start(name, "patroni", f"{name}.yml")
        self.addCleanup(self.crash, name)

    def crash(self, name):
        """Ends a member as the loss of its machine would. PostgreSQL is in a session of its own."""
        self.kill(self.members[name])
        lock = self.dir / name / "postmaster.pid"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int(lock.read_text().split()[0]), signal.SIGQUIT)
            self.until("PostgreSQL has ended", lambda: not lock.exists())

    def sql(self, name, text):
        """Returns the rows of a statement that was committed without a warning, or else `None`."""
        address = {"host": "127.0.0.1", "port": self.ports[name][1], "user": "postgres", "connect_timeout": 3}
        with contextlib.suppress(psycopg2.Error), contextlib.closing(psycopg2.connect(**address)) as connection:
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute(text)
            return None if connection.notices else cursor.fetchall()

    def is_primary(self, name):
        return self.sql(name, "select pg_is_in_recovery()") == [(False,)]

    def with_role(self, role):
        return next((name for name in NAMES if ask(self.ports[name][0], "GET", f"/{role}")[0] == 200), None)

    def write(self):
        for number in itertools.count():
            if self.is_over.wait(0.05):
                return
            name = NAMES[number % 2]
            if self.sql(name, f"insert into rows values ({number}) returning 1"):
                self.committed.add(number)

    def look_for_two_primaries(self):
        while not self.is_over.wait(0.1):
            # The third look shows that the first member was a primary all through the second look.
            if all(map(self.is_primary, "aba")):
                self.two_primaries.append(time.time())

    def until_whole(self):
        def may_fail_over():
            # Patroni promotes only a replica that this key names, and writes the key a round after a change.
            recorded = json.loads(self.kv("GET", "service/shop/sync?raw") or "{}")
            roles = self.with_role("primary"), self.with_role("sync")
            return all(roles) and roles == (recorded.get("leader"), recorded.get("sync_standby"))

        self.until("both members have their roles", may_fail_over)
        before = len(self.committed)
        self.until("rows are committed", lambda: len(self.committed) > before + 10)

    @contextlib.contextmanager
    def no_failover(self):
        def state():
            began = self.sql(self.with_role("primary"), "select pg_postmaster_start_time()")
            return self.kv("GET", "service/shop/leader"), began

        before = state()
        yield
        self.until_whole()
        self.assertEqual(state(), before)

    def split_and_merge_the_shard(self):
        node = self.cluster.nodes[0]
        shard = node.must("GET", "/ring?row=consul/dc1")["shard"]
        for order, status in [("split", 202), ("merge", 200)]:
            path = f"/cluster/shards/{shard}/{order}"
            self.until(path, lambda path=path, status=status: node.ask("POST", path)[0] == status)

    def move_the_shard(self):
        port, seed = free_port(), self.cluster.nodes[0]
        command = [self.cluster.binary, "worker", str(port), f"node-{port}", f"127.0.0.1:{seed.port}"]
        worker = subprocess.Popen(dying_with_caller(command), cwd=self.cluster.dir, stderr=subprocess.DEVNULL)
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)

        def workers():
            return {it["addr"]: it["id"] for it in seed.must("GET", "/cluster")["workers"] if it["joined"]}

        def has_moved():
            return all(drained not in (it["voters"] or [drained]) for it in seed.must("GET", "/cluster")["shards"])

        self.until("a fourth worker joins", lambda: len(workers()) == 4)
        drained = workers()[f"127.0.0.1:{self.leader().port}"]
        seed.must("POST", f"/cluster/workers/{drained}/drain")
        self.until("the leader's replicas have moved", has_moved)

    def start_members(self):
        self.ports, self.members = {name: (free_port(), free_port()) for name in NAMES}, {}
        self.committed, self.two_primaries, self.is_over = set(), [], threading.Event()
        for name, role in zip(NAMES, ["primary", "sync"], strict=True):
            self.configure(name)
            self.start_member(name)
            self.until(f"{name} is {role}", lambda role=role: self.with_role(role))
        self.assertTrue(self.sql("a", "create table rows (number int primary key); select 1"))
        self.addCleanup(self.is_over.set)
        for work in [self.write, self.look_for_two_primaries]:
            threading.Thread(target=work, daemon=True).start()
        self.until_whole()

    def fail_over(self, disturb, heal):
        old = self.with_role("primary")
        self.crash(old)
        disturb()
        self.until("the other member takes over", lambda: self.with_role("primary"))
        heal()
        self.start_member(old)
        self.until_whole()
        self.assertNotEqual(self.with_role("primary"), old)

    def check_rows(self):
        self.is_over.set()
        committed = set(self.committed)
        stored = {number for [number] in self.sql(self.with_role("primary"), "select number from rows")}
        print(f"{len(committed)} rows were committed", flush=True)
        self.assertEqual((committed - stored, self.two_primaries), (set(), []))


class Patroni(PatroniTest):
    def test_there_is_one_primary_and_no_committed_row_is_lost(self):
        self.start_members()
        for node in self.cluster.nodes:
            with self.subTest("one node dies"), self.no_failover():
                node.kill()
                time.sleep(TTL_SECONDS + 5)
                self.cluster.heal()
        with self.subTest("the shard splits and merges"), self.no_failover():
            self.split_and_merge_the_shard()

        with self.subTest("the leader is paused"):
            self.leader().signal(signal.SIGSTOP)
            time.sleep(TTL_SECONDS + 5)
            self.cluster.heal()
            self.until_whole()
        with self.subTest("the majority is lost"):
            self.cluster.nodes[0].kill()
            self.cluster.nodes[1].signal(signal.SIGSTOP)
            self.until("the primary steps down", lambda: not any(map(self.is_primary, NAMES)))
            time.sleep(TTL_SECONDS)
            self.cluster.heal()
            self.until_whole()
        with self.subTest("the primary dies with Quoring's leader"):
            self.fail_over(lambda: self.leader().kill(), self.cluster.heal)
        with self.subTest("the shard moves"), self.no_failover():
            self.move_the_shard()

        self.check_rows()


class PatroniOnEtcd(PatroniTest):
    page = "etcd.md"

    def setUp(self):
        self.enter_own_network()
        super().setUp()
        for node in self.cluster.nodes:
            node.kill()
            node.group = node.port
        self.cluster.heal()

    def store_settings(self):
        hosts = ",".join(f"127.0.0.1:{node.port}" for node in self.cluster.nodes)
        return self.guide("patroni").partition("hosts:")[0] + f"hosts: {hosts}"

    def kv(self, _method, key):
        request = {"key": base64.b64encode(f"/{key.removesuffix('?raw')}".encode()).decode()}

        def read():
            answers = (ask(node.port, "POST", "/v3/kv/range", request) for node in self.cluster.nodes)
            return next((answer for status, answer in answers if status == 200), None)

        return b"".join(base64.b64decode(it["value"]) for it in self.until(f"{key} is read", read).get("kvs", []))

    def cut_off(self, lonely, verdict="drop"):
        """Stops all packets between a node and the others. Clients still reach it.

        A set holds the ports of the cut connections, and ends with the table. The state of conntrack would outlast it.
        A later cut would then part the other two nodes, and miss the connections that had gone on in between.
        """
        pairs = [pair for pair in itertools.permutations(self.cluster.nodes, 2) if lonely in pair]
        there, back = "tcp sport . tcp dport", "tcp dport . tcp sport"
        adds = "".join(f"meta skgid {one.group} tcp dport {other.port} add @cut {{ {there} }};" for one, other in pairs)
        table = f"""table ip cut {{
            set cut {{ type inet_service . inet_service; flags dynamic; }}
            chain out {{ type filter hook output priority 0; {adds} }}
            chain in {{ type filter hook input priority 0; {there} @cut {verdict}; {back} @cut {verdict}; }}
        }}"""
        subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
        self.until("the node is unhealthy", lambda: lonely.ask("GET", "/health")[0] == 503)
        self.until("the node sends gRPC clients away", lambda: self.refuses_grpc(lonely))

    @staticmethod
    def refuses_grpc(node):
        with socket.create_connection(("127.0.0.1", node.port), timeout=60) as connection:
            connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            return connection.recv(1) == b""

    def reconnect(self):
        subprocess.run(["nft", "delete", "table", "ip", "cut"], check=True)
        self.cluster.heal()

    def test_there_is_one_primary_while_nodes_are_cut_off(self):
        self.start_members()
        for node, verdict in zip(self.cluster.nodes, ["drop", "reject", "drop"], strict=True):
            with self.subTest("one node is cut off", verdict=verdict), self.no_failover():
                self.cut_off(node, verdict)
                time.sleep(TTL_SECONDS)
                self.reconnect()
        with self.subTest("the primary dies with a node"):
            self.fail_over(self.cluster.nodes[0].kill, self.cluster.heal)
        with self.subTest("the primary dies while a node is cut off"):
            self.fail_over(lambda: self.cut_off(self.cluster.nodes[1]), self.reconnect)
        self.check_rows()
