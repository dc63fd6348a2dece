"""The scripts of the two commands: what they report about real Rust tests, and how they ask for packages."""

import os
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parents[2] / ".ci"

SAMPLE = """
#[test] fn good() { println!("chatter"); }
#[test] #[should_panic] fn good_panic() { panic!("as expected"); }
#[test] #[ignore = "needs the moon"] fn good_elsewhere() {}
#[test] fn good_without_tool() { eprintln!("NOT RUN: good_without_tool: no tool"); }
#[test] fn bad() { panic!("the wrong sum"); }
#[test] fn exits() { std::process::exit(0); }
#[test] #[allow(unconditional_recursion)] fn overflows() { overflows() }
struct Then(fn());
impl Drop for Then { fn drop(&mut self) { self.0() } }
#[test] fn aborts() { let _then = Then(|| std::process::abort()); panic!("before the abort"); }
#[test] fn hangs() {
    // The harness would say this only after a minute.
    let _then = Then(|| { println!("test hangs has been running for over 60 seconds"); loop { std::thread::park() } });
    panic!("before the hang");
}
"""


def run(*command, **variables):
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=300)


class Reports(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dir = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        subprocess.run(["rustc", "--test", "-", "-o", cls.dir / "sample"], input=SAMPLE, text=True, check=True)

    def setUp(self):
        self.report = self.dir / self.id()

    def rust(self, *arguments):
        variables = {"TEST_REPORT": str(self.report), "TEST_TIMEOUT": "60", "RUST_TEST_THREADS": "2"}
        return run(CI / "timed.py", self.dir / "sample", *arguments, **variables)

    def summary(self, status):
        ended = run(sys.executable, "-B", CI / "summary.py", self.report, TEST_TIMES="")
        self.assertEqual((ended.returncode, ended.stderr), (status, ""), ended.stdout)
        return ended.stdout

    def test_a_good_run_is_quiet_and_names_what_did_not_run(self):
        for name in "good", "good_panic", "good_elsewhere", "good_without_tool":
            ended = self.rust("--exact", name)
            self.assertEqual(ended.returncode, 0)
            self.assertNotRegex(ended.stdout, "chatter|as expected")
        summary = self.summary(0)
        self.assertIn("Not run (needs the moon):\n    good_elsewhere", summary)
        self.assertIn("Not run (no tool):\n    good_without_tool", summary)
        self.assertIn("2 passed, 0 failed, 2 skipped", summary)
        self.rust("--ignored")
        self.assertIn("3 passed, 0 failed, 1 skipped", self.summary(0))

    def test_a_panic_is_shown_however_the_binary_ends(self):
        for name, panic in ("bad", "the wrong sum"), ("aborts", "before the abort"), ("hangs", "before the hang"):
            ended = self.rust(name)
            self.assertEqual(ended.returncode, 1)
            self.assertIn(panic, ended.stdout)
            self.assertIn(panic, self.summary(1).partition(f"FAILED: {name}\n")[2])

    def test_a_stack_overflow_names_its_test(self):
        self.assertEqual(self.rust("overflows").returncode, 1)
        self.assertIn("FAILED: overflows\n", self.summary(1))

    def test_a_binary_that_exits_halfway_fails(self):
        self.assertEqual(self.rust("exits").returncode, 1)
        self.assertIn("ended with the status 0", self.summary(1))

    def test_a_step_that_fails_or_never_ends_fails_the_run(self):
        for end, status in ("", 1), ("step\tbuild\tFAILED 3\n", 1), ("step\tbuild\tpassed 3\n", 0):
            self.report.write_text("planned\tbuild\t\n" + end)
            self.assertIn("build", self.summary(status))


class Packages(unittest.TestCase):
    def ask(self, command, *present):
        """Runs a command on a system that has only these programs, and no way to install others."""
        path = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in "bash", "cargo", "cut", "dirname", "grep", "id", "sort", "uname":
            (path / name).symlink_to(shutil.which(name))
        for name in present:
            (path / name).symlink_to(shutil.which("true"))
        script, *arguments = command.split()
        ended = run(CI / script, *arguments, PATH=str(path))
        self.assertEqual(ended.returncode, 1)
        [line] = [line for line in ended.stderr.splitlines() if "apt-get" in line]
        return set(line.partition("--no-install-recommends")[2].split()) - {"libclang-dev"}

    def test_each_command_asks_once_and_only_for_what_it_needs(self):
        self.assertEqual(self.ask("up"), {"g++"})
        self.assertEqual(self.ask("test"), {"g++", "python3", "curl", "jq"})
        self.assertEqual(self.ask("test full"), {"g++", "python3-venv", "curl", "jq", "openssl"})
        self.assertEqual(self.ask("run"), self.ask("test full") | self.ask("test lint"))
        self.assertEqual(self.ask("test", "cc", "c++", "python3", "curl", "openssl"), {"jq"})

    def test_an_old_compiler_is_refused_before_anything_is_built(self):
        path = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (path / "cargo").write_text("#!/bin/sh\necho cargo 1.65.0")
        (path / "cargo").chmod(0o755)
        ended = run(CI / "up", PATH=f"{path}:{os.environ['PATH']}", QUORING_CACHE=str(path / "cache"))
        self.assertEqual(ended.returncode, 1)
        self.assertIn("found 1.65.0", ended.stderr)
        self.assertFalse((path / "cache").exists())


class ShortTier(unittest.TestCase):
    def test_it_compiles_neither_the_server_nor_rocksdb(self):
        options = "--locked", "--prefix=none", f"--manifest-path={CI.parent}/crates/short-tests/Cargo.toml"
        crates = {line.split(" ")[0] for line in run("cargo", "tree", *options).stdout.splitlines()}
        self.assertEqual(crates & {"quoring", "quoring-client", "rocksdb", "openraft"}, {"quoring-client"})


class Wrapper(unittest.TestCase):
    def test_it_tells_its_version_to_cargo_and_to_sccache(self):
        version = run("rustc", "-vV").stdout
        for arguments in ["rustc", "-vV"], ["-vV"]:
            self.assertEqual(run(CI / "wrapper/rustc", *arguments).stdout, version)

    def test_it_lowers_only_the_programs_of_the_test_profile_and_raises_the_models(self):
        for arguments, added in [
            ("--crate-name models --test", " -C opt-level=2 -C debug-assertions=on"),
            ("--crate-name sim --test", ""),
            ("--crate-name it -C opt-level=s -C debug-assertions=on --test", " -C opt-level=0"),
            ("--crate-name quoring --crate-type lib -C opt-level=s -C debug-assertions=on", ""),
            ("--crate-name quoring --crate-type bin -C opt-level=s -C lto=thin", ""),
            ("--crate-name quoring --crate-type lib", ""),
        ]:
            self.assertEqual(run(CI / "wrapper/rustc", "echo", *arguments.split()).stdout, f"{arguments}{added}\n")

    def test_plain_cargo_has_none(self):
        self.assertNotIn("wrapper", (CI.parent / ".cargo/config.toml").read_text())
