"""The files that a tag's workflow builds for the clients. tests/clients installs and runs such packages."""

import tempfile
import unittest

from harness import BINARY, ROOT, attempt, run


class ClientPackages(unittest.TestCase):
    def test_each_client_has_a_package_with_the_version_of_the_server(self):
        if attempt(ROOT / ".ci/tools/node").returncode == 3:
            self.skipTest("needs Node 20 with npm, or micromamba")
        out, version = self.enterContext(tempfile.TemporaryDirectory()), run(BINARY, "--version").split()[1]
        run(ROOT / "deploy/clients", "--out", out)
        names = "quoring-{}-py3-none-any.whl", "quoring-{}.tgz", "quoring-api-{}.crate", "quoring-client-{}.crate"
        checked = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=out).splitlines()
        self.assertCountEqual([line.partition(":")[0] for line in checked], [name.format(version) for name in names])
