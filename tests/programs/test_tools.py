"""Terraform, OpenTofu, Traefik and the command `consul`, each with the configuration of the guide."""

import json
import os
import shlex

from nodes import eventually, free_port
from programs import ProgramTest, ask

RESOURCES = """
variable "run" { default = "first" }
resource "terraform_data" "job" {
  triggers_replace = var.run
  provisioner "local-exec" { command = "touch began; until [ -e go ]; do sleep 0.1; done" }
}
output "run" { value = var.run }
output "data" {
  value     = file("data")
  sensitive = true
}
"""


class Tools(ProgramTest):
    def keeps_and_locks_state(self, program):
        (self.dir / "main.tf").write_text(self.guide("terraform") + RESOURCES)
        (self.dir / "data").write_text("small")
        apply = [program, "apply", "-auto-approve", "-input=false", "-no-color"]
        self.execute(program, "init", "-input=false")
        holder = self.start("holder", *apply)
        self.until("the first run holds the lock", (self.dir / "began").exists)
        self.assertIn("Error acquiring the state lock", self.execute(*apply, code=1))
        (self.dir / "go").touch()
        self.assertEqual(holder.wait(120), 0)
        self.assertEqual(json.loads(self.kv("GET", "terraform/app?raw"))["outputs"]["run"]["value"], "first")

        # No transaction holds this state, so the program has to cut it into pieces.
        (self.dir / "data").write_text(data := os.urandom(3 << 20).hex())
        self.execute(*apply, "-var=run=second")
        self.assertGreater(len(self.kv("GET", "terraform/app?keys")), 10)
        self.leader().kill()
        self.assertTrue(self.execute(program, "output", "-raw", "data") == data)

    def test_terraform_keeps_and_locks_its_state(self):
        self.keeps_and_locks_state("terraform")

    def test_opentofu_keeps_and_locks_its_state(self):
        self.keeps_and_locks_state("tofu")

    def test_traefik_follows_its_routes_through_the_death_of_a_node(self):
        port, backend = free_port(), self.cluster.nodes[0]
        script = self.guide("traefik").replace(":8000", f":{port}")
        script = script.replace("http://127.0.0.1:3000", backend.url).replace("`/app`", "`/healthz`")
        *puts, start = script.replace("\\\n", "").strip().splitlines()
        self.execute("sh", "-euc", "\n".join(puts))
        self.start("traefik", *shlex.split(start))
        self.until("the route works", lambda: ask(port, "GET", "/healthz")[0] == 200)
        self.cluster.nodes[1].kill()
        self.kv("PUT", "traefik/http/routers/app/rule", "Path(`/readyz`)")
        self.until("the route has changed", lambda: ask(port, "GET", "/healthz")[0] == 404)
        self.assertEqual(ask(port, "GET", "/readyz")[0], 200)

    def test_keys_move_from_consul_and_back(self):
        ports = {name: free_port() for name in ["http", "serf_lan", "server"]}
        settings = {
            "ports": {**ports, "serf_wan": -1, "dns": -1, "grpc": -1},
            "bind_addr": "127.0.0.1",
            "disable_update_check": True,
            "connect": {"enabled": False},
        }
        (self.dir / "consul.json").write_text(json.dumps(settings))
        self.start("consul", "consul", "agent", "-dev", "-config-file=consul.json")
        self.until("Consul has a leader", lambda: ask(ports["http"], "PUT", "/v1/kv/empty", "") == (200, True))
        for key, value in [("a/%C3%A9%20b?flags=18446744073709551615", bytes(range(256))), ("a/folder/", b"")]:
            self.assertEqual(ask(ports["http"], "PUT", f"/v1/kv/{key}", value), (200, True))
        there, here = (f"-http-addr=127.0.0.1:{port}" for port in (ports["http"], self.port))
        original = self.execute("consul", "kv", "export", there)
        self.assertEqual(len(json.loads(original)), 3)

        self.execute("sh", "-euc", self.guide("move").replace("127.0.0.1:8500", f"127.0.0.1:{ports['http']}"))
        self.assertEqual(self.execute("consul", "kv", "export", here), original)
        self.execute("consul", "kv", "delete", there, "-recurse", "")
        self.execute("sh", "-euc", f"consul kv export {here} | consul kv import {there} -")
        self.assertEqual(self.execute("consul", "kv", "export", there), original)

    def test_consul_lock_excludes_and_consul_watch_follows(self):
        export, *examples = self.guide("consul").splitlines()
        self.env["CONSUL_HTTP_ADDR"] = export.split("=")[1]
        self.assertIn("blue", self.execute("sh", "-euc", "\n".join(examples)))

        self.start("watch", "consul", "watch", "-type=key", "-key=turns", "cat >> seen")
        turn = "mkdir inside && sleep 1 && rmdir inside && echo done >> turns"
        holders = [self.start("lock", "consul", "lock", "-child-exit-code", "jobs/a", turn) for _ in range(3)]
        self.assertEqual([holder.wait(120) for holder in holders], [0] * 3)
        self.assertEqual((self.dir / "turns").read_text(), "done\n" * 3)
        self.kv("PUT", "turns", "3")
        eventually("the watch calls its handler", lambda: '"Value":"Mw=="' in (self.dir / "seen").read_text())
