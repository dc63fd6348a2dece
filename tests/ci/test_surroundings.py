"""The two commands in a user's surroundings, with mocks for the compilers: signals, caches, paths and tiers."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# A mock stays in a call that matches $HANG. Its sleeps are short, because a ^C that arrives just before a sleep begins
# ends the shell only after that sleep.
PROLOGUE = """#!/bin/sh
case "${0##*/} $*" in ${HANG:-never}) touch "$MOCKS/hangs"; while :; do sleep 0.1; done ;; esac
"""
AWAIT_BOTH = 'until [ -e "$MOCKS/both" ]; do sleep 0.1; done'
# Only by chance does ^C arrive before a subshell has dropped its script's traps. With this start-up file, a subshell
# that begins with `set -e` takes the exit trap again, and then sends the signal.
INHERIT_TRAP = """
trap() { [ "$2" != EXIT ] || inherited=$1; builtin trap "$@"; }
interrupt() {
    builtin trap - DEBUG
    builtin trap "$inherited" EXIT
    builtin trap : INT
    kill -INT 0
    exit 130
}
set -o functrace
builtin trap '[ "$BASH_COMMAND" != "set -e" ] || interrupt' DEBUG
"""
MOCKS = {
    "cargo": r"""
case $* in
    --version) echo cargo 9.0.0 ;;
    metadata*) for name in librocksdb lz4 zstd; do echo "\"manifest_path\":\"$MOCKS/$name-sys-1/Cargo.toml\""; done ;;
    build*)
        echo "$CARGO_TARGET_DIR $ROCKSDB_LIB_DIR $CARGO_INCREMENTAL" >>"$MOCKS/builds"
        echo "\"compiler-artifact\",\"package_id\":\"quoring\",\"executable\":\"$MOCKS/quoring\"" ;;
    *sim*--list*) printf '%s: test\n' runs::chosen runs::other ;;
    *--list*) sed -n 's/^[a-z].*/&: test/p' crates/short-tests/chosen.txt ;;
    *--no-run*) ;;
    test*--no-fail-fast*) $CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER "$MOCKS/tests" "$@" ;;
    test*) "$MOCKS/tests" "$@" ;;
esac""",
    "tests": r"printf 'running 1 test\ntest one ... ok\ntest result: ok\n'",
    "rustc": "echo host: x86_64-unknown-linux-gnu",
    "c++": 'case $* in -dump*) echo 1 ;; *) for last; do :; done; touch "$last" ;; esac',
    "cc": "echo /library.a",
    "ar": 'touch "$2"',
    "uname": "echo x86_64",
    "micromamba": "exit 1",
    "apt-get": "exit 1",
    "sudo": "exit 1",
    "tsc": "",
    "openssl": "",
    "quoring": "",
}


class Clone(unittest.TestCase):
    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.clone, self.mocks = self.dir / "a clone", self.dir / "mocks"
        for name in ".ci", ".cargo", "crates/short-tests":
            shutil.copytree(ROOT / name, self.clone / name)
        for name in "Cargo.toml", "Cargo.lock":
            shutil.copy(ROOT / name, self.clone)
        for name in "lint", "deny", "docs", "items":
            (self.clone / ".ci" / name).write_text(PROLOGUE)
        (self.mocks / "librocksdb-sys-1").mkdir(parents=True)
        (self.mocks / "librocksdb-sys-1/rocksdb_lib_sources.txt").write_text("db/c.cc\n")
        (self.mocks / "librocksdb-sys-1/build_version.cc").touch()
        (self.mocks / "libclang.so").touch()
        for name, body in MOCKS.items():
            self.mock(name, body)
        self.variables = {
            "PATH": f"{self.mocks}:{os.environ['PATH']}",
            "HOME": str(self.dir),
            "TMPDIR": str(self.dir),
            "MOCKS": str(self.mocks),
            "LIBCLANG_PATH": str(self.mocks),
        }
        self.cache = self.dir / ".cache/quoring/rocksdb"
        self.sessions = set()
        self.addCleanup(self.end_all)

    def mock(self, name, body):
        (self.mocks / name).write_text(f"{PROLOGUE}{body}\n")
        (self.mocks / name).chmod(0o755)

    def fill_cache(self):
        version = re.search(r'"librocksdb-sys"\nversion = ".*\+(.*)"', (ROOT / "Cargo.lock").read_text())[1]
        (self.cache / f"{version}-fetched").mkdir(parents=True)
        (self.cache / f"{version}-fetched/librocksdb.a").touch()

    def start(self, command, **variables):
        script, *arguments = command.split()
        # A background job inherits an ignored SIGINT, which no shell could then trap.
        words = ["env", "--default-signal=INT", self.clone / ".ci" / script, *arguments]
        with (self.dir / "output").open("a") as output:
            options = {"stdout": output, "stderr": output, "cwd": self.dir, "start_new_session": True}
            process = subprocess.Popen(words, env=self.variables | variables, **options)
        self.sessions.add(process.pid)
        return process

    def ends(self, process, status=0):
        self.assertEqual(process.wait(60), status, self.output())

    def output(self):
        return (self.dir / "output").read_text(errors="replace")

    def processes(self):
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if os.getsid(int(process.name)) in self.sessions and (line := (process / "cmdline").read_text()):
                    found[int(process.name)] = line
            except OSError:
                pass
        return found

    def end_all(self):
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def until(self, condition):
        deadline = time.monotonic() + 20
        while not condition():
            self.assertLess(time.monotonic(), deadline, f"{self.processes()}\n{self.output()}")
            time.sleep(0.05)

    def interrupt(self, command, call, send, number):
        """Sends a signal during a call of a mock, and checks that the command fails and leaves no process."""
        (self.mocks / "hangs").unlink(missing_ok=True)
        process = self.start(command, HANG=call)
        self.until((self.mocks / "hangs").exists)
        send(process.pid, number)
        self.assertNotEqual(process.wait(20), 0)
        self.until(lambda: not self.processes())


class Signals(Clone):
    def test_no_compiler_of_rocksdb_outlives_the_command(self):
        self.interrupt("up", "c++*unity_00*", os.kill, signal.SIGTERM)
        self.assertEqual(list(self.cache.glob("*/librocksdb.a")), [])

    def test_ctrl_c_during_the_download_does_not_compile_rocksdb_instead(self):
        self.mock("micromamba", 'trap "exit 1" INT; touch "$MOCKS/hangs"; while :; do sleep 0.1; done')
        self.interrupt("up", "never", os.killpg, signal.SIGINT)
        self.assertNotIn("compiling RocksDB", self.output())

    def test_ctrl_c_ends_the_cargo_in_the_background(self):
        self.fill_cache()
        self.interrupt("test", "cargo?*--no-run*", os.killpg, signal.SIGINT)
        self.assertIn("The run has FAILED", self.output())

    def test_ctrl_c_ends_the_lints_in_the_background(self):
        self.fill_cache()
        self.interrupt("run", "cargo?fmt*", os.killpg, signal.SIGINT)

    def test_sigterm_ends_the_build(self):
        self.fill_cache()
        self.interrupt("test", "cargo?build*", os.kill, signal.SIGTERM)

    def test_a_subshell_that_still_has_the_exit_trap_does_not_stop_itself(self):
        self.fill_cache()
        (self.dir / "startup").write_text(INHERIT_TRAP)
        for command in "up", "test":
            with self.subTest(command):
                process = self.start(command, BASH_ENV=str(self.dir / "startup"))
                self.assertIn(process.wait(20), (130, -signal.SIGINT), self.output())
                self.until(lambda: not self.processes())
        self.assertEqual(self.output().count("The run has FAILED"), 1, self.output())


class Settings(Clone):
    def test_both_commands_share_a_build_from_outside_the_clone(self):
        for command in "up --build-only", "test":
            self.ends(self.start(command, CARGO_TARGET_DIR="built", QUORING_CACHE="cache"))
        first, second = (self.mocks / "builds").read_text().splitlines()
        self.assertEqual(first, second)
        self.assertTrue(first.startswith(f"{self.dir}/built {self.dir}/cache/"), first)

    def test_a_fetched_library_is_used_in_a_terminal_without_micromamba(self):
        self.fill_cache()
        programs = self.dir / "programs"
        programs.mkdir()
        for folder in self.variables["PATH"].split(os.pathsep):
            for program in Path(folder).absolute().glob("*"):
                if program.name != "micromamba" and not (programs / program.name).is_symlink():
                    (programs / program.name).symlink_to(program)
        self.ends(self.start("up --build-only"))
        self.ends(self.start("up --build-only", PATH=str(programs)))
        first, second = (self.mocks / "builds").read_text().splitlines()
        self.assertEqual(first, second)

    def test_two_commands_can_copy_the_binary_at_once(self):
        self.fill_cache()
        # Each copy is finished before either is renamed.
        self.mock("cp", 'cat "$1" >"$2"; chmod +x "$2"; mkdir "$MOCKS/copied" || touch "$MOCKS/both"\n' + AWAIT_BOTH)
        for process in [self.start("up --build-only") for _ in range(2)]:
            self.ends(process)

    def test_a_cache_with_the_library_need_not_be_writable(self):
        self.fill_cache()
        # Permissions would not stop root.
        (self.cache / "lock").mkdir()
        self.ends(self.start("up --build-only"))

    def test_results_are_counted_in_turkish(self):
        # In that locale, the capital of the i in "linux" is not I.
        locale = ["localedef", "-i", "tr_TR", "-f", "ISO-8859-9", self.dir / "tr_TR"]
        if not shutil.which("localedef") or subprocess.run(locale, capture_output=True).returncode:
            self.skipTest("needs the package locales")
        self.fill_cache()
        self.ends(self.start("test", LOCPATH=str(self.dir), LC_ALL="tr_TR"))
        self.assertIn("Tests: 3 passed", self.output())


class Tiers(Clone):
    """What .ci/run leaves out must run in the release tier."""

    def setUp(self) -> None:
        super().setUp()
        self.fill_cache()
        self.mock("tests", f'echo "$QUORING_TEST_BINARY: $*" >>"$MOCKS/calls"\n{MOCKS["tests"]}')
        self.chosen = self.clone / "tests/sim/chosen.txt"
        self.chosen.parent.mkdir(parents=True)
        self.chosen.write_text("# A remark.\nchosen\n")

    def calls(self, command: str) -> list[str]:
        """Runs a command, and returns the binary under test and cargo's arguments for each run of tests."""
        self.ends(self.start(command))
        return [line.removesuffix(" --nocapture") for line in (self.mocks / "calls").read_text().splitlines()]

    def test_rest_runs_the_other_cluster_tests_on_the_users_binary_and_the_chosen_simulation(self) -> None:
        cluster, _folders, models, simulation = self.calls("test rest cluster_tests simulation")
        self.assertTrue(cluster.startswith(f"{self.clone}/target/quoring: "), cluster)
        self.assertTrue((self.clone / "target/quoring").exists())
        self.assertRegex(cluster, r"--profile unoptimised .* --test it -- --exact --skip=api::")
        self.assertRegex(models, r"--test models$")
        self.assertRegex(simulation, r"--test sim -- --exact runs::chosen$")

    def test_release_runs_all_cluster_tests_on_its_own_binary_and_the_whole_simulation(self) -> None:
        cluster, _folders, simulation = self.calls("test release cluster_tests simulation")
        self.assertRegex(cluster, r"^: .* --profile test --test it --$")
        self.assertRegex(simulation, r"--profile test --test sim --$")

    def test_the_clients_play_on_the_binary_of_up_and_their_failure_counts(self) -> None:
        (self.clone / ".ci/clients").write_text('#!/bin/sh\necho "played on $1"; exit 1')
        self.ends(self.start("test rest build cluster_tests client_tests simulation"), 1)
        self.assertEqual(self.output().count(f"played on {self.clone}/target/quoring\n"), 1)
        self.assertRegex(self.output(), r"passed .* cluster tests\nFAILED .* client tests\npassed .* simulation\n")

    def test_a_failed_lint_fails_the_run_after_the_other_tiers(self) -> None:
        (self.clone / ".ci/test").write_text('#!/bin/sh\necho "tier ${*:-short}"; [ "$1" != lint ]')
        self.ends(self.start("run"), 1)
        self.assertRegex(self.output(), r"^tier short\ntier rest\ntier lint\nerror: .*: lint\n$")

    def test_a_chosen_name_without_a_test_fails(self) -> None:
        self.chosen.write_text("chosen\nrenamed\n")
        self.ends(self.start("test rest simulation"), 1)
        self.assertIn("no test matches renamed", self.output())

    def test_a_filter_follows_one_step(self) -> None:
        [cluster] = self.calls("test rest cluster_tests faults::kill")
        self.assertRegex(cluster, r"--test it -- faults::kill$")
        for arguments in "rest faults::kill", "release build simulaton", "release long_tests simulation x":
            self.ends(self.start(f"test {arguments}"), 2)
