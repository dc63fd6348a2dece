"""What the tests of this folder share: a place for other programs, and three nodes behind the manual's nginx."""

import contextlib
import http.client
import json
import os
import pwd
import re
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

from nodes import Cluster, eventually, free_port

ROOT = Path(__file__).parents[2]
GUIDE_ADDRESS = "127.0.0.1:8001"


def ask(port, method, path, body=None, headers=None):
    """Returns the status and the body of an answer, parsed if it is JSON. The status is 0 if there is none."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        try:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers or {})
            response = connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException):
            return 0, None
    is_json = content and response.headers.get_content_type() == "application/json"
    return response.status, json.loads(content) if is_json else content


class Workplace(unittest.TestCase):
    """A directory in which programs run. They listen on loopback, and check for no update."""

    page: str

    def setUp(self):
        self.dir = Path(tempfile.mkdtemp(prefix="quoring-programs-"))
        self.addCleanup(shutil.rmtree, self.dir)
        self.user = {}
        self.port = free_port()
        self.env = {
            "PATH": f"{os.environ['PROGRAMS_PATH']}:/usr/bin:/bin",
            "HOME": str(self.dir),
            "LANG": "C.UTF-8",
            "CHECKPOINT_DISABLE": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "SNOWFLAKE_DISABLE_PLATFORM_DETECTION": "true",
            "DBUS_SESSION_BUS_ADDRESS": "disabled:",
        }

    def enter_own_network(self):
        """Runs the rest of the test in a new network namespace, which has only loopback."""
        if os.getuid() != 0 or not (shutil.which("ip") and shutil.which("nft")):
            self.skipTest("NOT RUN: this needs root, ip and nft")
        home = self.enterContext(Path("/proc/thread-self/ns/net").open())
        try:
            os.unshare(os.CLONE_NEWNET)
        except PermissionError:
            self.skipTest("NOT RUN: this machine allows no network namespace")
        self.addCleanup(os.setns, home)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    def guide(self, name):
        """Returns the block of the guide with this name, for this test's address."""
        text = (ROOT / "docs/guide" / self.page).read_text()
        [block] = re.findall(rf"^```\w+ {name}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
        return block.replace(GUIDE_ADDRESS, f"127.0.0.1:{self.port}")

    def start(self, name, *command):
        with open(self.dir / f"{name}.log", "ab") as log:
            options = {"cwd": self.dir, "env": self.env, "stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            process = subprocess.Popen(command, start_new_session=True, **options, **self.user)
        self.addCleanup(self.kill, process)
        return process

    @staticmethod
    def kill(process):
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def execute(self, *command, code=0):
        options = {"cwd": self.dir, "env": self.env, "stdin": subprocess.DEVNULL, "timeout": 300}
        done = subprocess.run(command, capture_output=True, text=True, **options, **self.user)
        self.assertEqual(done.returncode, code, f"{command}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
        return done.stdout if code == 0 else done.stderr

    def until(self, what, check, seconds=180):
        try:
            return eventually(what, check, seconds)
        except AssertionError as error:
            for log in sorted(self.dir.glob("*.log")):
                error.add_note(f"--- {log.name}\n{log.read_text(errors='replace')[-3000:]}")
            raise


class ProgramTest(Workplace):
    """Programs for Consul's API. They reach three nodes through the manual's nginx, at `self.port`."""

    page = "consul.md"

    def setUp(self):
        self.cluster = Cluster()
        self.addCleanup(self.cluster.close)
        super().setUp()
        if os.getuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(self.dir, nobody.pw_uid, nobody.pw_gid)
            self.user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        self.start_balancer()

    def start_balancer(self):
        ports = iter(node.port for node in self.cluster.nodes)
        site = (ROOT / "deploy/nginx.conf").read_text()
        site = re.sub(r"10\.0\.0\.\d:8080", lambda _: f"127.0.0.1:{next(ports)}", site)
        site = site.replace("listen 80;", f"listen 127.0.0.1:{self.port};")
        folders = "".join(f"{kind}_temp_path {kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
        main = "daemon off; master_process off; pid nginx.pid; events {}"
        (self.dir / "nginx.conf").write_text(f"{main} http {{ access_log off; {folders}\n{site} }}")
        program = shutil.copy(os.environ["PROGRAMS_NGINX"], self.dir)
        self.start("nginx", program, "-e", "stderr", "-p", str(self.dir), "-c", "nginx.conf")
        eventually("nginx answers", lambda: ask(self.port, "GET", "/v1/status/leader")[0] == 200)

    def kv(self, method, key, body=None):
        """Sends a request to a key, again after each 500. Returns the body, or `None` for a 404."""
        [(status, answer)] = self.until(
            f"{method} {key} is answered",
            lambda: [it for it in [ask(self.port, method, f"/v1/kv/{key}", body)] if it[0] in (200, 404)],
        )
        return answer if status == 200 else None

    def leader(self):
        """Returns the node that leads the shard of the datacenter."""

        def named():
            address = ask(self.port, "GET", "/v1/status/leader")[1]
            return next((node for node in self.cluster.nodes if address == f"127.0.0.1:{node.port}"), None)

        return self.until("one of the three nodes leads", named)
