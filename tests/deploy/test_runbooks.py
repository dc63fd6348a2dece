"""The walk-through and the runbooks of the manual, as they are printed, with the Debian package under systemd.

A page's `sh runbook` blocks run in order, in one shell on the workstation. The output of a block must contain each line
of the `text expect` block after it, in which `…` stands for any text. Exported variables last from page to page.
"""

import contextlib
import json
import re
import unittest

from harness import ROOT, eventually, packages, tool
from machines import Machines

WORKSTATION = 100

END_OF_BLOCK = "-- end of block --"

CURL = 'curl -fsS --cacert "$QUORING_CA" --oauth2-bearer "$QUORING_TOKEN"'
TERRAFORM_STATE = "https://10.0.0.1:8080/v1/kv/terraform/app"

# Each put is a new process, which reads the CA again and makes a new handshake.
WRITER = """
rm -f stop stopped
(until [ -e stop ]; do quoring add writes 1 >/dev/null && echo passed; sleep 0.2; done; touch stopped) &>writes.log &
"""


class Runbooks(unittest.TestCase):
    """Each runbook continues with the cluster of the walk-through, in the order of the tests' names."""

    @classmethod
    def setUpClass(cls):
        cls.machines = Machines(cls.addClassCleanup)
        cls.machines.boot(WORKSTATION, f"--volume={packages()}:/dist:ro", f"--volume={tool('prometheus')}:/opt:ro")
        for number in 1, 2, 3:
            cls.machines.boot(number)
        cls.machines.run(WORKSTATION, "cd; touch variables; cp /dist/*.deb .; dpkg --install *.deb")
        # An operator's account cannot read the backups, although root could.
        cls.machines.run(WORKSTATION, "umount /mnt/backups")
        cls.follow("production.md")
        cls.shell("/opt/prometheus --config.file prometheus/prometheus.yml &>prometheus.log &")

    @classmethod
    def shell(cls, script):
        return cls.machines.run(WORKSTATION, f"cd; umask 077; source ./variables\n{script}\nexport -p >~/variables")

    @classmethod
    def follow(cls, page, edit=lambda script: script):
        text = (ROOT / "docs/operations" / page).read_text()
        blocks, previous = [], None
        for indent, kind, body in re.findall(r"^( *)```([^\n]*)\n(.*?)^\1```$", text, re.DOTALL | re.MULTILINE):
            body = re.sub(f"(?m)^{indent}", "", body)
            if kind == "sh runbook":
                blocks.append((edit(body), []))
            elif (previous, kind) == ("sh runbook", "text expect"):
                blocks[-1][1].extend(edit(body).splitlines())
            previous = kind
        assert blocks, f"{page} has no runbook"
        # `set -e` overlooks a failure in the middle of `a && b`.
        output = cls.shell("".join(f"{script}[ $? = 0 ]; echo '{END_OF_BLOCK}'\n" for script, _ in blocks))
        for (script, expected), printed in zip(blocks, output.split(END_OF_BLOCK)[:-1], strict=True):
            for line in expected:
                pattern = ".*".join(map(re.escape, line.split("…")))
                assert re.search(pattern, printed), f"{page}:\n{script}printed\n{printed}\nwithout {line!r}"

    @contextlib.contextmanager
    def no_write_fails(self):
        self.shell(WRITER)
        try:
            yield
        finally:
            self.shell("touch stop")
        log = eventually(lambda: self.shell("[ -e stopped ]; cat writes.log"))
        self.assertEqual(set(log.splitlines()), {"passed"})

    def check_cluster(self, *numbers):
        status = json.loads(self.shell("quoring status --json"))
        nodes = sorted((node["addr"], node["role"], node["health"]) for node in status["nodes"])
        self.assertEqual(nodes, [(f"10.0.0.{number}:8080", "node", "ready") for number in numbers])
        self.assertEqual({len(shard["voters"] or []) for shard in status["shards"]}, {3})
        self.assertEqual(status["warnings"], [])
        self.assertEqual(self.shell("quoring get orders 17 state"), "paid")

    def test_1_a_delete_is_undone(self):
        self.shell(f"""
            quoring put app/port 80; quoring put app/host db; quoring put balance 100
            {CURL} -X PUT --data-binary state {TERRAFORM_STATE}
            quoring backup schedule --now
            export before=$(date -u +%FT%T.%3NZ)
            quoring delete --prefix app/ --yes; quoring put balance 70
            {CURL} -X DELETE {TERRAFORM_STATE}
            quoring backup schedule --now
        """)
        self.follow("undo.md")
        values = [self.shell(f"quoring get {key}") for key in ("app/port", "app/host", "balance")]
        self.assertEqual(values, ["80", "db", "70"])
        self.assertEqual(self.shell(f"{CURL} {TERRAFORM_STATE}?raw"), "state")

    def test_2_the_cluster_is_closed_sandboxed_and_monitored(self):
        eventually(lambda: self.check_cluster(1, 2, 3))
        self.assertIn("token", self.shell("! QUORING_TOKEN= quoring get orders 17 state"))
        self.machines.run(1, "grep inaccessible /proc/$(systemctl show -P MainPID quoring)/mountinfo")

        def ask(path):
            return json.loads(self.shell(f"curl -fsS '127.0.0.1:9090/api/v1/{path}'"))["data"]

        eventually(lambda: self.assertEqual(len(ask("query?query=quoring_ready==1")["result"]), 3))
        rules = {rule["name"]: rule for group in ask("rules")["groups"] for rule in group["rules"]}
        self.assertEqual(rules["QuoringBackupLongOverdue"]["labels"]["severity"], "critical")
        for number in 1, 2, 3:
            self.assertIn(f"https://10.0.0.{number}:8080/metrics/targets", ask("status/config")["yaml"])

    def test_3_the_ca_is_rotated(self):
        self.shell("cp tls/ca.pem first-ca.pem")
        with self.no_write_fails():
            self.follow("security.md")
        self.assertNotIn(self.shell("cat first-ca.pem"), self.machines.run(2, "cat /etc/quoring/tls/ca.pem"))
        self.machines.run(2, "systemctl restart quoring")
        eventually(lambda: self.check_cluster(1, 2, 3))

    def test_4_a_dead_machine_is_replaced(self):
        self.machines.destroy(3)
        self.machines.boot(4)
        eventually(lambda: self.shell("quoring health --check linearizable"))
        with self.no_write_fails():
            self.follow("changes.md")
        self.shell("quoring backup schedule --now")
        eventually(lambda: self.check_cluster(1, 2, 4))

    def test_5_the_first_machine_is_replaced_with_its_old_address_and_flags(self):
        def edit(text):
            text = re.sub(r"10\.0\.0\.[34]", "10.0.0.1", text).replace("db4", "db5")
            return text.replace("--join 10.0.0.1:8080", "--peers 10.0.0.1:8080,10.0.0.2:8080,10.0.0.3:8080")

        self.machines.destroy(1)
        self.machines.boot(1)
        self.follow("changes.md", edit)
        eventually(lambda: self.check_cluster(1, 2, 4))
