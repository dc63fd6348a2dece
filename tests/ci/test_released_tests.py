"""The run of a release's tests, in a small repository whose library has changed since its release."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from test_scripts import CI

FILES = {
    "Cargo.toml": '[package]\nname = "sample"\nversion = "1.0.0"\nedition = "2024"\n[workspace]',
    "src/lib.rs": "pub const N: u8 = 1;",
    "tests/old/main.rs": "#[test] fn n() { assert_eq!(sample::N, 1) } #[test] fn n_kept() { assert!(sample::N > 0) }",
    "tests/releases/left-out.toml": "",
}


class ReleasedTests(unittest.TestCase):
    def shell(self, command: str, status: int) -> str:
        variables = os.environ | {"CARGO_TARGET_DIR": "target", "TEST_REPORT": "report"}
        # A hook of git has variables that lead to the real repository.
        variables = {name: value for name, value in variables.items() if not name.startswith("GIT_")}
        ended = subprocess.run(command, shell=True, cwd=self.dir, env=variables, capture_output=True, text=True)
        self.assertEqual(ended.returncode, status, ended.stdout + ended.stderr)
        return ended.stderr

    def without(self, name: str, status: int, reason: str = "why") -> str:
        entry = f'[[left_out]]\ntests = ["{name}"]\nreason = "{reason}"'
        (self.dir / "tests/releases/left-out.toml").write_text(entry)
        (self.dir / "report").write_text("")
        errors = self.shell(".ci/released_tests.py release <messages", status)
        return errors + (self.dir / "report").read_text()

    @unittest.skipUnless(shutil.which("git"), "needs git")
    def test_a_changed_behaviour_and_a_stale_entry_fail(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in FILES.items():
            (self.dir / name).parent.mkdir(parents=True, exist_ok=True)
            (self.dir / name).write_text(text)
        self.shell("git init && git add . && git update-ref refs/tags/release $(git write-tree)", 0)
        shutil.copytree(CI, self.dir / ".ci")
        (self.dir / "src/lib.rs").write_text("pub const N: u8 = 2;")
        self.shell("cargo build --offline --message-format json >messages", 0)

        self.assertIn("failed\told::n of release", self.without("old::n_kept", 1))
        self.assertIn("passed\told::n_kept of release", self.without("old::n", 0))
        self.assertIn("does not have: old::gone", self.without("old::gone", 1))
        self.assertIn("does not have: gone", self.without("gone", 1))
        self.assertIn("has no reason", self.without("old::n", 1, reason=""))
