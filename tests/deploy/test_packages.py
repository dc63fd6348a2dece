"""The tarball and the Debian package, each installed into a bare Debian root that has no toolchain."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from harness import BINARY, ROOT, packages, run, tool

# Runs the unit's own command as the unit's user and in its directory, as systemd would, and uses the node. The
# namespaces end it, and keep its port off this machine.
USE_THE_SERVICE = r"""
install -d -o quoring -g quoring -m 700 /var/lib/quoring
cd "$(sed -n 's/^WorkingDirectory=//p' "$UNIT")"
. /etc/default/quoring
start=$(sed -n 's/^ExecStart=//p' "$UNIT")
sed -i 's/^# name = .*/name = "packaged"/' cluster.toml
setpriv --reuid "$(sed -n 's/^User=//p' "$UNIT")" --regid quoring --clear-groups sh -c "exec $start" 2>/log &
quoring health --wait 2m >/dev/null || { cat /log >&2; exit 1; }
quoring put greeting hello --timeout 1m >/dev/null
echo "$(quoring get greeting) from $(quoring settings | grep -o packaged)"
"""


class Packages(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.debian, cls.dist = tool("debian"), packages()

    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root.chmod(0o755)
        run("tar", "-xf", self.debian, "-C", self.root)
        run("cp", "-r", self.dist, self.root / "dist")
        self.assertEqual(self.inside("for tool in cc ld rustc quoring; do command -v $tool || true; done"), "")
        self.inside("cd /dist && sha256sum --check --strict SHA256SUMS && [ $(wc -l <SHA256SUMS) = 2 ]")

    def inside(self, script, **variables):
        """Runs a script in the root, with processes and a network of its own."""
        enter = 'ip link set lo up && mount -t proc proc "$0/proc" && exec chroot "$0" sh -euc "$1"'
        isolated = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child"]
        path = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        environment = {"PATH": path, "QUORING_OPTIONS": "", **variables}
        return run(*isolated, "sh", "-c", enter, self.root, script, env=environment, stdin=subprocess.DEVNULL)

    def check_contents(self, prefix, zsh):
        prefix = self.root / prefix
        self.assertNotIn(".symtab", run("readelf", "--sections", "--wide", prefix / "bin/quoring"))
        for name in [
            "share/man/man1/quoring.1.gz",
            "share/man/man1/quoring-serve.1.gz",
            "share/bash-completion/completions/quoring",
            "share/fish/vendor_completions.d/quoring.fish",
            f"share/zsh/{zsh}/_quoring",
            "share/doc/quoring/LICENSE-MIT",
            "share/doc/quoring/examples/cluster.toml",
        ]:
            self.assertGreater(os.path.getsize(prefix / name), 100, name)
        follower = (prefix / "lib/systemd/system/quoring-standby.service").read_text()
        self.assertIn(f"ExecStart=/{prefix.relative_to(self.root)}/bin/quoring restore", follower)
        self.assertIn("#QUORING_STANDBY_OPTIONS=", (self.root / "etc/default/quoring-standby").read_text())
        self.assertEqual(list(self.root.glob("etc/systemd/system/*/quoring*")), [], "no unit is enabled")
        build = (prefix / "share/doc/quoring/VERSION").read_text().strip()
        self.assertEqual(run(BINARY, "--version").split(" (unoptimised")[0], f"quoring {build}")
        notices = (prefix / "share/doc/quoring/copyright").read_text()
        for part in ["openraft v", "The LevelDB Authors", "Yann Collet", "mimalloc"]:
            self.assertIn(part, notices)
        self.assertNotIn("criterion v", notices, "it is not in the binary")

    def test_the_debian_package_serves_and_leaves_its_data(self):
        self.inside("dpkg --install /dist/*.deb && dpkg --verify quoring")
        self.check_contents("usr", "vendor-completions")
        build = self.inside("cat /usr/share/doc/quoring/VERSION")
        self.assertIn(f"This is Quoring {build}.", self.inside("dpkg --status quoring"))
        answer = self.inside(USE_THE_SERVICE, UNIT="/usr/lib/systemd/system/quoring.service")
        self.assertEqual(answer, "hello from packaged")
        # An upgrade keeps the operator's settings.
        self.inside("dpkg --install /dist/*.deb && grep -q packaged /etc/quoring/cluster.toml")
        # A shell reads the example of the options as systemd does.
        options = self.inside("sed s/^#QUORING/QUORING/ /etc/default/quoring >/tmp/o; . /tmp/o; echo $QUORING_OPTIONS")
        self.assertTrue(options.startswith("--listen 10.0.0.1 --peers "), options)
        enabled = "/etc/systemd/system/multi-user.target.wants"
        self.inside(f"mkdir -p {enabled} && ln -s /usr/lib/systemd/system/quoring*.service {enabled}")
        self.inside("dpkg --purge quoring")
        self.assertEqual(self.inside(f"ls {enabled} | grep quoring || true"), "")
        self.assertFalse((self.root / "usr/bin/quoring").exists())
        self.assertTrue((self.root / "var/lib/quoring/node/LOCK").exists())

    @unittest.skipUnless(shutil.which("lintian"), "NOT RUN: this machine has no lintian")
    def test_lintian_accepts_the_package(self):
        run("lintian", "--allow-root", "--fail-on", "error,warning", *self.dist.glob("*.deb"))

    def test_the_tarball_serves_after_the_steps_of_the_manual(self):
        manual = (ROOT / "docs/operations/deployment.md").read_text()
        steps = re.search(r"```sh\n(tar -C /usr/local .*?)```", manual, re.DOTALL).group(1)
        self.inside(f"cd /dist\n{steps}")
        self.check_contents("usr/local", "site-functions")
        unit = "/usr/local/lib/systemd/system/quoring.service"
        self.assertEqual(self.inside(USE_THE_SERVICE, UNIT=unit), "hello from packaged")
