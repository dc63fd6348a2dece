"""The drill of "A standby cluster", as it is printed, with the Debian package under systemd, TLS, tokens and S3.

S3, kube-apiserver and an application run in the network of the workstation, and share its directory.
"""

import json
import re
import shutil
import subprocess
import tempfile
import unittest
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

from harness import DEADLINE_SECONDS, ROOT, eventually, packages, run, tool
from machines import Machines
from runbook import follow

FIRST, SECOND, WORKSTATION = 1, 11, 100
# An address of its own lets a site lose S3, and keep its clients.
S3 = "10.0.0.200"
S3_ENV = f"""AWS_ENDPOINT_URL=http://{S3}:9000
AWS_REGION=us-east-1
AWS_ACCESS_KEY_ID=drill
AWS_SECRET_ACCESS_KEY=drill
"""
S3_CURL = "curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user drill:drill"
BUCKET = f"http://{S3}:9000/bucket"

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
APISERVER_FLAGS = [
    "--bind-address=127.0.0.1",
    "--advertise-address=127.0.0.1",
    "--endpoint-reconciler-type=none",
    "--tls-cert-file=tls/apiserver.pem",
    "--tls-private-key-file=tls/apiserver.key",
    "--token-auth-file=apiserver.csv",
    "--service-account-key-file=accounts.key",
    "--service-account-signing-key-file=accounts.key",
    "--service-account-issuer=https://127.0.0.1",
    "--service-cluster-ip-range=10.96.0.0/24",
]


class Answer(NamedTuple):
    status: int
    etag: str
    body: str


def url(site: int) -> str:
    return f"https://10.0.0.{site}:8080"


class Standby(unittest.TestCase):
    def setUp(self) -> None:
        if not shutil.which("ip"):
            self.skipTest("NOT RUN: the drill of the standby needs ip")
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="quoring-standby-")))
        self.kubernetes, self.python = tool("kubernetes"), tool("python-client")
        self.machines = Machines(self.addCleanup)
        self.machines.boot(WORKSTATION, f"--volume={self.dir}:{self.dir}")
        for site in FIRST, SECOND:
            self.machines.boot(site)
        shutil.copy(*packages().glob("*.deb"), self.dir)
        (self.dir / "variables").touch()
        self.shell("dpkg --install *.deb")
        self.start_s3()

        def one_node(script: str) -> str:
            return re.sub(r" --peers \S+|,https://\S+", "", script).replace("for n in 1 2 3", "for n in 1")

        for heading in re.findall(r"(?m)^## ([1-4]\. .*)", (ROOT / "docs/operations/production.md").read_text()):
            follow(self.shell, "production.md", one_node, heading)
        (self.dir / "apiserver.csv").write_text("admin,admin,admin,system:masters\n")
        self.shell("""
            quoring keyspace create team-a >apiserver.flags
            quoring cert node 127.0.0.1 --name apiserver
            openssl genrsa -out accounts.key
        """)

    def shell(self, script: str) -> str:
        """Runs a script on the workstation. Exported variables last from script to script."""
        return self.machines.run(WORKSTATION, f"cd {self.dir}; source ./variables\n{script}\nexport -p >variables")

    def follow(self, heading: str) -> None:
        # The machines have one network for both sites.
        follow(self.shell, "standby.md", lambda script: script.replace("10.1.0.1", f"10.0.0.{SECOND}"), heading)

    def start(self, name: str, *command: str | Path, **options: Any) -> subprocess.Popen[bytes]:
        with open(self.dir / f"{name}.out", "ab") as out, open(self.dir / f"{name}.err", "ab") as err:
            command = (*self.machines.network_of(WORKSTATION), *command)
            process = subprocess.Popen(command, cwd=self.dir, stdout=out, stderr=err, **options)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def ip(self, machine: int, arguments: str) -> None:
        run(*self.machines.network_of(machine), "ip", *arguments.split())

    def start_s3(self) -> None:
        tool("moto")
        self.ip(WORKSTATION, f"address add {S3}/24 dev eth0")
        self.start("moto", ROOT / ".ci/tools/moto", "--host", S3, "--port", "9000")
        eventually(lambda: self.shell(f"{S3_CURL} -X PUT {BUCKET}"))
        (self.dir / "s3.env").write_text(S3_ENV)

    def curl(self, address: str, options: str, token: str = "$QUORING_TOKEN") -> Answer:
        common = f"""-sS --max-time 30 --cacert tls/ca.pem --oauth2-bearer "{token}" """
        printed = self.shell(f"curl {common} -w '\\n%header{{etag}}\\n%{{http_code}}' {options} '{address}'")
        body, etag, status = f"\n\n{printed}".rsplit("\n", 2)
        return Answer(int(status), etag, body.strip())

    def put(self, site: int, key: str, value: str, *headers: str) -> Answer:
        options = "".join(f" -H '{header}'" for header in headers)
        return self.curl(f"{url(site)}/kv/{key}", f"-X PUT --data-binary {value} {options}")

    def get(self, site: int, path: str) -> Answer:
        return self.curl(url(site) + path, "")

    def moment(self, site: int) -> float:
        answer = self.get(site, "/cluster/standby")
        self.assertEqual(answer.status, 200, answer)
        return datetime.fromisoformat(json.loads(answer.body)["moment"]).timestamp()

    def now(self) -> float:
        return float(self.shell("date +%s.%N"))

    def follower(self, site: int, name: str) -> str:
        """Returns a property of the follower's unit."""
        return self.machines.run(site, f"systemctl show -P {name} quoring-standby")

    def start_apiserver(self) -> None:
        flags = (self.dir / "apiserver.flags").read_text().split()
        self.apiserver = self.start("apiserver", f"{self.kubernetes}/kube-apiserver", *flags, *APISERVER_FLAGS)
        eventually(lambda: self.kube("GET", "/api/v1/namespaces/default"))

    def stop_apiserver(self) -> None:
        self.apiserver.kill()
        self.apiserver.wait()

    def kube(self, method: str, path: str, body: Any = None) -> Any:
        data = f"--json '{json.dumps(body)}'" if body else ""
        answer = self.curl(f"https://127.0.0.1:6443{path}", f"-X {method} {data}", "admin")
        self.assertIn(answer.status, (200, 201), answer)
        return json.loads(answer.body)

    def check_and_change(self, config_map: Any, site: str) -> Any:
        """Checks that a new apiserver has this very object, and changes it on the condition of its revision."""
        self.start_apiserver()
        self.assertEqual(self.kube("GET", f"{CONFIG_MAPS}/drill"), config_map)
        return self.kube("PUT", f"{CONFIG_MAPS}/drill", {**config_map, "data": {"site": site}})

    def acknowledged(self) -> dict[str, float]:
        """Returns the application's keys, with the times of their acknowledgements."""
        self.assertIn(self.writer.poll(), (None, 0), (self.dir / "writer.err").read_text())
        lines = (self.dir / "writer.out").read_text().split("\n")[:-1]
        return {f"written/{number}": float(time) for number, time in map(str.split, lines)}

    def await_writes(self) -> None:
        count = len(self.acknowledged())
        eventually(lambda: self.assertGreater(len(self.acknowledged()), count + 10))

    def stored(self) -> set[str]:
        return set(re.findall(r"written/\d+", self.shell("quoring list --prefix written/")))

    def await_the_standby(self) -> None:
        now = self.now()
        eventually(lambda: self.assertGreater(self.moment(SECOND), now))

    def check_the_follower_is_restarted(self) -> None:
        old = self.follower(SECOND, "MainPID")
        self.machines.run(SECOND, f"kill {old}")
        eventually(lambda: self.assertNotIn(self.follower(SECOND, "MainPID"), ("0", old)))
        self.await_the_standby()

    def check_the_follower_crosses_a_gap(self) -> None:
        """Only then does the follower write files, which its unit has to allow."""

        def deltas() -> list[str]:
            return re.findall(r"<Key>([^<]*\.delta)</Key>", self.shell(f"{S3_CURL} {BUCKET}"))

        self.machines.run(SECOND, "systemctl stop quoring-standby")
        count = len(deltas())
        eventually(lambda: self.assertGreater(len(deltas()), count + 1))
        self.shell(f"{S3_CURL} -X DELETE {BUCKET}/{deltas()[count]}; quoring backup schedule --now")
        self.machines.run(SECOND, "systemctl start quoring-standby")
        self.await_the_standby()
        journal = self.machines.run(SECOND, "journalctl --unit quoring-standby")
        self.assertIn("comparing the standby", journal)
        self.assertNotIn("cannot go on", journal)

    def let_the_old_cluster_write_a_backup(self) -> None:
        """The destination then has two histories, so a new follower has to be told which one to take."""
        self.ip(FIRST, f"route delete unreachable {S3}")
        self.ip(FIRST, f"route add unreachable 10.0.0.{WORKSTATION}")
        self.machines.run(FIRST, "systemctl start quoring")
        local = f"--server {url(FIRST)} --ca /etc/quoring/tls/ca.pem --token-file /var/lib/quoring/node/local.token"
        eventually(lambda: self.machines.run(FIRST, f"quoring backup schedule --now {local}"))
        self.machines.run(FIRST, "systemctl stop quoring")
        self.ip(FIRST, f"route delete unreachable 10.0.0.{WORKSTATION}")

    def test_a_site_is_lost_and_the_cluster_moves_back(self) -> None:
        self.follow("1. Set up")
        self.assertEqual(self.get(SECOND, "/kv/anything").status, 503)
        self.assertEqual(self.curl(f"{url(SECOND)}/cluster/standby", "", "wrong").status, 401)
        # The application knows both sites, and so meets a new cluster id without a restart.
        writer = f"{self.python}/python", "-B", ROOT / "tests/deploy/standby_writer.py", url(FIRST), url(SECOND)
        environment = {"PATH": "/usr/bin:/bin", "PYTHONPATH": f"{ROOT}/clients/python/src"}
        self.writer = self.start("writer", *writer, env=environment)
        self.start_apiserver()
        config_map = self.kube("POST", CONFIG_MAPS, {"metadata": {"name": "drill"}, "data": {"site": "first"}})
        self.await_writes()
        self.check_the_follower_is_restarted()
        self.check_the_follower_crosses_a_gap()

        def born(key: str) -> tuple[str, str]:
            return f"Idempotency-Key: {key}", f"Quoring-Birth: {int(self.now() * 1000)}"

        kept = {"kept-born": born("a"), "kept": ("Idempotency-Key: b",)}
        answers = {key: self.put(FIRST, key, "first", *headers) for key, headers in kept.items()}
        for key in kept:
            self.assertEqual((answers[key].status, self.put(FIRST, key, "later").status), (200, 200))
        self.await_the_standby()
        promote = f"quoring restore s3://bucket/prod --promote --key-file backup.key --server {url(SECOND)}"
        self.assertIn("still writing", self.shell(f"! env $(cat s3.env) {promote}"))

        # Without S3, the site is sure to take its last writes with it.
        self.ip(FIRST, f"route add unreachable {S3}")
        lost = {"lost-born": born("c"), "lost": ("Idempotency-Key: d",)}
        answers |= {key: self.put(FIRST, key, "first", *headers) for key, headers in lost.items()}
        self.assertEqual({answer.status for answer in answers.values()}, {200})
        lost_map = self.kube("POST", CONFIG_MAPS, {"metadata": {"name": "lost"}})
        self.follow("2. Lose the site")
        loss, unsent = self.now(), born("e")
        self.stop_apiserver()

        self.follow("3. Promote")
        moment = self.moment(SECOND)
        safe = {key for key, time in self.acknowledged().items() if time < moment}
        self.assertGreater(len(safe), 10)
        self.assertEqual(safe - self.stored(), set())
        self.assertEqual(self.shell("QUORING_TOKEN=$(cat shop.token) quoring get orders 17 state"), "paid")
        eventually(lambda: self.assertEqual(self.follower(SECOND, "SubState"), "dead"))
        self.assertEqual(self.follower(SECOND, "Result"), "success")
        self.await_writes()

        # These are the rows of "A retry across a promotion".
        for key, headers in kept.items():
            self.assertEqual(self.put(SECOND, key, "first", *headers), answers[key])
            self.assertEqual(self.get(SECOND, f"/kv/{key}").body, "later")
        for headers in lost["lost-born"], unsent:
            forgotten = self.put(SECOND, "lost-born", "first", *headers)
            self.assertEqual((forgotten.status, "problem:forgotten" in forgotten.body), (504, True), forgotten)
        self.assertEqual([self.get(SECOND, f"/kv/{key}").status for key in lost], [404, 404])
        again = self.put(SECOND, "lost", "first", *lost["lost"])
        self.assertEqual(self.get(SECOND, "/kv/lost").body, "first")
        self.assertGreater(int(again.etag.strip('"')), int(answers["lost"].etag.strip('"')))
        self.assertEqual(self.put(SECOND, "lost", "stale", f"If-Match: {answers['lost'].etag}").status, 412)

        config_map = self.check_and_change(config_map, "second")
        self.assertGreater(*(int(it["metadata"]["resourceVersion"]) for it in (config_map, lost_map)))
        self.assertNotIn("lost", [it["metadata"]["name"] for it in self.kube("GET", CONFIG_MAPS)["items"]])

        self.let_the_old_cluster_write_a_backup()
        self.follow("4. Let the first site follow")
        config_map = self.kube("PUT", f"{CONFIG_MAPS}/drill", {**config_map, "data": {"site": "leaving"}})
        self.await_writes()
        self.stop_apiserver()
        (self.dir / "stop").touch()
        self.assertEqual(self.writer.wait(DEADLINE_SECONDS), 0)
        before = self.stored()
        self.shell("quoring put last write")
        self.follow("5. Move back")
        self.assertEqual(self.get(FIRST, "/kv/last").body, "write")
        self.assertEqual(self.stored(), before)
        self.assertEqual((safe | {key for key, time in self.acknowledged().items() if time > loss}) - before, set())
        self.check_and_change(config_map, "first")

        # The node still has the flag --restore, which must not close it again.
        self.machines.run(FIRST, "systemctl restart quoring")
        eventually(lambda: self.assertEqual(self.shell("quoring get last"), "write"))
        self.assertNotRegex(self.shell("quoring backup list s3://bucket/prod"), r"\bnone\b", "all are encrypted")

        def at_the_second_site(script: str) -> str:
            return script.replace("db1", "standby1").replace("10.0.0.1", f"10.0.0.{SECOND}")

        self.stop_apiserver()
        follow(self.shell, "standby.md", at_the_second_site, "4. Let the first site follow")
        self.await_the_standby()
