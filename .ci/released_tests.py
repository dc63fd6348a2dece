#!/usr/bin/env python3
"""Runs the tests of a release against the libraries of the working tree:

    .ci/released_tests.py RELEASE [TARGET…] <MESSAGES

These tests are Rust programs that were written against the release. They notice a change of behaviour, which the
compiler in .ci/compatible cannot. tests/releases/left-out.toml lists the tests that do not run.

.ci/released builds the libraries, and passes cargo's JSON messages. The tests read files of their own release, so
rustc compiles them in its tree, and links them with the libraries that those messages name.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
LEFT_OUT_FILE = "tests/releases/left-out.toml"


def read_toml(path: Path) -> dict[str, Any]:
    return tomllib.loads(path.read_text())


class Build:
    """What cargo has built."""

    def __init__(self, lines: Iterable[str]) -> None:
        # The crate's name and file for each package, by both `NAME` and `NAME VERSION`, as Cargo.lock refers to it.
        self.libraries: dict[str, tuple[str, str]] = {}
        self.search_paths: set[str] = set()
        self.variables: dict[str, str] = {}
        messages = [json.loads(line) for line in lines]
        if not any(message.get("success") for message in messages):
            sys.exit("error: the input is not the JSON of a successful cargo build")
        for message in messages:
            if message["reason"] == "compiler-artifact":
                self.add(message)
            elif message["reason"] == "build-script-executed":
                self.search_paths.update(message["linked_paths"])
                self.variables.update(message["env"])

    def add(self, artifact: dict[str, Any]) -> None:
        crate, file = artifact["target"]["name"], artifact["filenames"][0]
        if artifact["target"]["kind"] == ["bin"]:
            self.variables[f"CARGO_BIN_EXE_{crate}"] = file
        elif file.endswith((".rlib", ".so")):
            self.search_paths.add(f"dependency={Path(file).parent}")
            # An id ends in `#NAME@VERSION`, or in `/NAME#VERSION`.
            *_, name, version = re.split("[/#@]", artifact["package_id"])
            for key in name, f"{name} {version}":
                # Build scripts have their own copies of some libraries, and only those copies are not optimised.
                if key not in self.libraries or artifact["profile"]["opt_level"] != "0":
                    self.libraries[key] = crate, file

    def compile(self, main: Path, binary: Path) -> None:
        """Compiles `PACKAGE/tests/TARGET/main.rs` with what that package depends on today."""
        name = read_toml(main.parents[2] / "Cargo.toml")["package"]["name"]
        package = next(it for it in read_toml(ROOT / "Cargo.lock")["package"] if it["name"] == name)
        command = [str(ROOT / ".ci/wrapper/rustc"), "rustc", "--test", str(main), "-o", str(binary)]
        command += ["--crate-name", binary.name, "--edition=2024", "--cap-lints=allow", "--cfg=tokio_unstable"]
        command += ["-C", "opt-level=s", "-C", "lto=off", "-C", "debug-assertions=on"]
        command += [f"-L{path}" for path in sorted(self.search_paths)]
        # An optional dependency may not have been built.
        for key in sorted(self.libraries.keys() & {name, *package.get("dependencies", [])}):
            command += ["--extern", "=".join(self.libraries[key])]
        variables = {
            "CARGO_MANIFEST_DIR": str(main.parents[2]),
            "CARGO_PKG_VERSION": package["version"],
            "CARGO_TARGET_TMPDIR": str(binary.parent),
        }
        if subprocess.run(command, env=os.environ | self.variables | variables).returncode:
            sys.exit(f"error: the release's test target {binary.name} does not compile")


def read_left_out() -> set[str]:
    groups = read_toml(ROOT / LEFT_OUT_FILE)["left_out"]
    if not all(group.get("reason") for group in groups):
        sys.exit(f"error: an entry of {LEFT_OUT_FILE} has no reason")
    return {name for group in groups for name in group["tests"]}


def is_within(name: str, module: str) -> bool:
    return f"{name}::".startswith(f"{module}::")


def refuse_stale(names: list[str]) -> None:
    if names:
        sys.exit(f"error: {LEFT_OUT_FILE} names what the release does not have: {', '.join(sorted(names))}")


def select(binary: Path, left_out: set[str]) -> list[str]:
    """Returns the tests of a binary that are not left out."""
    tests = re.findall(r"^(\S+): test$", subprocess.check_output([binary, "--list"], text=True), re.MULTILINE)
    names = [name for name in left_out if is_within(name, binary.name)]
    matches = {name: {test for test in tests if is_within(f"{binary.name}::{test}", name)} for name in names}
    refuse_stale([name for name in names if not matches[name]])
    return sorted(set(tests).difference(*matches.values()))


def report(kind: str, name: str, detail: str) -> None:
    with open(os.environ.get("TEST_REPORT") or os.devnull, "a") as file:
        file.write(f"{kind}\t{name}\t{detail}\n")


def passes(release: str, binary: Path, tests: list[str], package: Path) -> bool:
    results = binary.with_suffix(".report")
    # With UPDATE_SCRIPTS, a golden script would accept any output.
    variables = {name: value for name, value in os.environ.items() if name != "UPDATE_SCRIPTS"}
    variables |= {"SIM_SEEDS": "1", "TEST_REPORT": str(results)}
    ended = subprocess.run([ROOT / ".ci/timed.py", binary, "--exact", *tests], cwd=package, env=variables)
    # The working tree has tests of the same names.
    for line in results.read_text().splitlines():
        kind, test, detail = line.split("\t", 2)
        report(kind, f"{binary.name}::{test} of {release}", detail)
    return ended.returncode == 0


def run(release: str, targets: list[str], work: Path) -> bool:
    build, left_out = Build(sys.stdin), read_left_out()
    archive = subprocess.run(["git", "archive", "--prefix=tree/", release], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode:
        if not (ROOT / "tests/releases" / release).is_dir():
            sys.exit(f"error: '{release}' is no commit here; fetch it")
        report("unchecked", f"the tests of the release {release}", "this clone lacks that commit")
        return True
    subprocess.run(["tar", "--extract"], cwd=work, input=archive.stdout, check=True)
    mains = {main.parent.name: main for main in sorted(work.glob("**/tests/*/main.rs"))}
    refuse_stale([name for name in left_out if name.split("::")[0] not in mains])
    if not mains.keys() >= set(targets):
        sys.exit(f"error: the test targets of {release} are {', '.join(mains)}")
    has_passed = True
    for target in targets or [name for name in mains if name not in left_out]:
        print(f"the test target {target} of the release {release}", flush=True)
        build.compile(mains[target], work / target)
        if tests := select(work / target, left_out):
            has_passed &= passes(release, work / target, tests, mains[target].parents[2])
    return has_passed


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release")
    parser.add_argument("targets", nargs="*", default=[])
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(not run(arguments.release, arguments.targets, Path(directory)))
