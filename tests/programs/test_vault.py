"""Two servers of Vault, with the configuration of the guide. They find their own addresses."""

import time

from nodes import free_port
from programs import ProgramTest, ask

# More than the 15 s of Vault's session, twice.
OBSERVED_SECONDS = 35

LISTENER = """
disable_mlock = true
listener "tcp" {{
  address         = "127.0.0.1:{port}"
  cluster_address = "127.0.0.1:{cluster_port}"
  tls_disable     = true
}}
"""


class Vault(ProgramTest):
    def start_vault(self, port):
        text = self.guide("vault").replace('api_addr = "https://vault-1.example.com:8200"', "")
        (self.dir / f"{port}.hcl").write_text(text + LISTENER.format(port=port, cluster_port=free_port()))
        process = self.start(f"vault-{port}", "vault", "server", f"-config={port}.hcl")
        self.until_answers(port, "sys/health", 501)
        return process

    def until_answers(self, port, path, status, headers=None):
        self.until(f"Vault's {path} is {status}", lambda: ask(port, "GET", f"/v1/{path}", None, headers)[0] == status)

    def test_only_the_death_of_vault_causes_a_failover(self):
        active, standby = free_port(), free_port()
        first, _ = map(self.start_vault, [active, standby])
        keys = ask(active, "PUT", "/v1/sys/init", {"secret_shares": 1, "secret_threshold": 1})[1]
        root = {"X-Vault-Token": keys["root_token"]}
        for port, status in [(active, 200), (standby, 429)]:
            self.assertFalse(ask(port, "PUT", "/v1/sys/unseal", {"key": keys["keys"][0]})[1]["sealed"])
            self.until_answers(port, "sys/health", status)
        self.assertEqual(ask(active, "POST", "/v1/sys/mounts/secrets", {"type": "kv"}, root)[0], 204)

        [lock] = self.kv("GET", "vault/core/lock")
        written = []
        for number in range(3):
            leader = self.leader()
            victim = [node for node in self.cluster.nodes if node is not leader][0] if number == 1 else leader
            victim.kill()
            end = time.monotonic() + OBSERVED_SECONDS
            while time.monotonic() < end:
                name = f"{number}/{time.monotonic_ns()}"
                if ask(active, "PUT", f"/v1/secrets/{name}", {"name": name}, root)[0] == 204:
                    written.append(name)
                self.assertEqual(ask(active, "GET", "/v1/sys/health")[0], 200)
                time.sleep(0.3)
            self.assertTrue(written[-1].startswith(f"{number}/"))
            self.cluster.heal()
            self.assertEqual(self.kv("GET", "vault/core/lock"), [lock])

        self.kill(first)
        self.until_answers(standby, f"secrets/{written[0]}", 200, root)
        for name in written:
            self.assertEqual(ask(standby, "GET", f"/v1/secrets/{name}", None, root)[1]["data"], {"name": name})
