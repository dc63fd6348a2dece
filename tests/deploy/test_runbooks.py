"""The walk-through and the runbooks of the manual, as they are printed, with the Debian package under systemd.

Exported variables last from page to page.
"""

import json
import re
import unittest

from harness import eventually, packages, tool
from machines import Machines
from runbook import follow, no_write_fails

WORKSTATION = 100

CURL = 'curl -fsS --cacert "$QUORING_CA" --oauth2-bearer "$QUORING_TOKEN"'
TERRAFORM_STATE = "https://10.0.0.1:8080/v1/kv/terraform/app"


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
        follow(cls.shell, "production.md")
        cls.shell("/opt/prometheus --config.file prometheus/prometheus.yml &>prometheus.log &")

    @classmethod
    def shell(cls, script):
        return cls.machines.run(WORKSTATION, f"cd; umask 077; source ./variables\n{script}\nexport -p >~/variables")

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
        follow(self.shell, "undo.md")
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
        with no_write_fails(self.shell):
            follow(self.shell, "security.md")
        self.assertNotIn(self.shell("cat first-ca.pem"), self.machines.run(2, "cat /etc/quoring/tls/ca.pem"))
        self.machines.run(2, "systemctl restart quoring")
        eventually(lambda: self.check_cluster(1, 2, 3))

    def test_4_a_dead_machine_is_replaced(self):
        self.machines.destroy(3)
        self.machines.boot(4)
        eventually(lambda: self.shell("quoring health --check linearizable"))
        with no_write_fails(self.shell):
            follow(self.shell, "changes.md")
        self.shell("quoring backup schedule --now")
        eventually(lambda: self.check_cluster(1, 2, 4))

    def test_5_the_first_machine_is_replaced_with_its_old_address_and_flags(self):
        def edit(text):
            text = re.sub(r"10\.0\.0\.[34]", "10.0.0.1", text).replace("db4", "db5")
            return text.replace("--join 10.0.0.1:8080", "--peers 10.0.0.1:8080,10.0.0.2:8080,10.0.0.3:8080")

        self.machines.destroy(1)
        self.machines.boot(1)
        follow(self.shell, "changes.md", edit)
        eventually(lambda: self.check_cluster(1, 2, 4))
