"""Programs as users have them: the packages, the tours, the examples, and the code of the manual."""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import tomllib
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from drivers import ROOT, environment
from harness import ClientsTest, code_of
from nodes import dying_with_caller, eventually
from proxy import Proxy

NODE, RUST = os.environ.get("CLIENTS_NODE"), os.environ.get("CLIENTS_RUST_EXAMPLES")
PYTHON_EXAMPLES, JS_EXAMPLES = ROOT / "clients/python/examples", ROOT / "clients/js/examples"
DATA_TAGS = {"keys", "tables", "batches", "watches", "leases"}
needs_node = unittest.skipUnless(NODE, "needs Node 20 with npm, or micromamba")


def example(name):
    """Returns the command of an example in each language."""
    commands = {"python": [sys.executable, f"{PYTHON_EXAMPLES}/{name}.py"]}
    commands |= {"javascript": [NODE, f"{JS_EXAMPLES}/{name}.js"]} if NODE else {}
    return commands | ({"rust": [f"{RUST}/{name}"]} if RUST else {})


class Programs(ClientsTest):
    def run_well(self, *command, cwd=None, **variables):
        variables = environment(**{"QUORING_SERVER": ",".join(self.cluster.urls), **variables})
        ended = subprocess.run(command, cwd=cwd, env=variables, capture_output=True, text=True, timeout=300)
        self.assertEqual(ended.returncode, 0, f"{command}\n{ended.stdout}{ended.stderr}")
        return ended

    def scratch(self):
        return Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_every_data_route_has_a_call(self):
        paths = self.node.must("GET", "/openapi.json")["paths"]
        routes = {
            (method.upper(), path)
            for path, operations in paths.items()
            for method, operation in operations.items()
            if method not in ("head", "parameters") and DATA_TAGS & {tag.lower() for tag in operation["tags"]}
        }
        self.assertGreaterEqual(len(routes), 29)
        self.start()

        def is_for(request, method, path):
            pattern = re.sub(r"{\w+}", "[^/]+", re.sub(r"{(key|name)}$", ".+", path))
            return request.method == method and re.fullmatch(pattern, request.target.partition("?")[0])

        for language, command in example("tour").items():
            proxy = self.proxy(Proxy)
            self.assertIn("ended well", self.run_well(*command, QUORING_SERVER=proxy.url).stdout)
            if language == "rust":
                self.clients[-1]("connect", servers=[proxy.url], timeout=60)
                self.clients[-1]("rest_of_tour", key="rest-of-tour")
            uncalled = {route for route in routes if not any(is_for(request, *route) for request in proxy.requests)}
            self.assertEqual(uncalled, set(), language)

    @unittest.skipUnless(os.environ.get("CLIENTS_PACKAGES"), "takes long: .ci/test release")
    def test_the_wheel_and_a_git_url_run_the_tour(self):
        scratch, pip = self.scratch(), [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
        # A repository of its own also has the changes that are not committed yet.
        clone = scratch / "clone"
        shutil.copytree(ROOT / "clients/python", clone / "clients/python")
        for words in "init -q", "add .", "-c user.name=test -c user.email=test@localhost commit -qm test":
            self.run_well("git", *words.split(), cwd=clone)
        self.run_well(*pip, "wheel", "--no-deps", "--wheel-dir", scratch, clone / "clients/python")
        shutil.copy(PYTHON_EXAMPLES / "tour.py", scratch)
        sources = [*scratch.glob("*.whl"), f"quoring @ git+{clone.as_uri()}#subdirectory=clients/python"]

        def install_and_tour(number, source):
            python = scratch / f"{number}/bin/python"
            self.run_well(sys.executable, "-m", "venv", "--without-pip", scratch / str(number))
            self.run_well(*pip, "--python", python, "install", "--no-compile", source, PYTHONPATH="")
            self.assertEqual(len(list(scratch.glob(f"{number}/lib/*/site-packages/quoring/py.typed"))), 1)
            self.assertIn("ended well", self.run_well(python, "tour.py", cwd=scratch, PYTHONPATH="").stdout)

        with ThreadPoolExecutor() as pool:
            self.assertEqual(len(list(pool.map(install_and_tour, [1, 2], sources))), 2)

    def installed_tarball(self):
        scratch = self.scratch()
        npm = [Path(NODE).with_name("npm"), "--offline", "--no-audit", "--no-fund", "--no-update-notifier"]
        variables = {"PATH": f"{Path(NODE).parent}:{os.environ['PATH']}", "npm_config_cache": str(scratch / "cache")}
        self.run_well(*npm, "pack", ROOT / "clients/js", cwd=scratch, **variables)
        (scratch / "package.json").write_text('{"type": "module"}')
        self.run_well(*npm, "install", *scratch.glob("*.tgz"), cwd=scratch, **variables)
        return scratch

    def code_of(self, page, language):
        code = code_of(page, language)
        # The manual names the ports of cluster.toml.
        return re.sub(r"http://127.0.0.1:800(\d)", lambda port: self.cluster.urls[int(port[1]) - 1], code)

    @needs_node
    def test_the_tarball_runs_the_tour_and_the_manual(self):
        scratch = self.installed_tarball()
        self.assertTrue((scratch / "node_modules/quoring/types.d.ts").exists())
        shutil.copy(JS_EXAMPLES / "tour.js", scratch)
        self.assertIn("ended well", self.run_well(NODE, "tour.js", cwd=scratch).stdout)
        (scratch / "quoring").symlink_to(self.cluster.binary)
        for page in "docs/guide/javascript-client.md", "clients/js/README.md":
            (scratch / "page.js").write_text(self.code_of(page, "js"))
            self.assertEqual(self.run_well(NODE, "page.js", cwd=scratch, PATH=str(scratch)).stderr, "")

    def test_the_python_of_the_manual_runs(self):
        for page in "README.md", "docs/guide/python-client.md", "clients/python/README.md":
            code = self.code_of(page, "python")
            self.assertEqual(self.run_well(sys.executable, "-W", "error", "-c", code).stderr, "")

    def test_the_pytest_fixture_gives_each_test_an_empty_node(self):
        scratch, manual = self.scratch(), code_of("docs/guide/python-client.md", "python")
        (scratch / "quoring").symlink_to(self.cluster.binary)
        functions = re.findall(r"^def (?:book|test_\w+)\(.*\n(?: .*\n)+", manual, re.MULTILINE)
        second = "def test_next(quoring_url):\n  with Client() as db: assert db.count() == 0\n  print(quoring_url)\n"
        (scratch / "test_it.py").write_text("\n".join(["from quoring import *", *functions, second]))
        project = tomllib.loads((ROOT / "clients/python/pyproject.toml").read_text())["project"]
        (plugin,) = project["entry-points"]["pytest11"].values()
        command = [sys.executable, "-m", "pytest", "-s", "-W", "error", "-p", plugin]
        output = self.run_well(*command, cwd=scratch, PATH=str(scratch), TMPDIR=str(scratch)).stdout
        self.assertIn("2 passed", output)
        with socket.socket() as probe:
            self.assertNotEqual(probe.connect_ex(("127.0.0.1", int(re.search(r"127.0.0.1:(\d+)", output)[1]))), 0)
        self.assertEqual(list(scratch.glob("quoring-*")), [])
        self.run_well(sys.executable, "-c", "import sys, quoring.testing; assert 'pytest' not in sys.modules")

    def test_the_examples_while_each_node_in_turn_is_killed(self):
        lines, processes = {}, {}

        def last(name):
            return lines[name][-1].strip() if lines[name] else ""

        def follow(name):
            with processes[name].stdout as output:
                for line in output:
                    lines[name].append(line)

        variables = environment(QUORING_SERVER=self.cluster.urls[0])
        languages = sorted(example("jobs"))
        for program in "config", "discovery", "jobs":
            for language, command in example(program).items():
                name, command = (program, language), dying_with_caller([*command, language, "here"])
                lines[name] = []
                processes[name] = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True)
                self.addCleanup(processes[name].wait)
                self.addCleanup(processes[name].kill)
                threading.Thread(target=follow, args=(name,), daemon=True).start()

        def jobs():
            found = (line.split() for language in languages for line in lines["jobs", language])
            return sorted((int(words[1]), int(words[3])) for words in found)

        def all_show(program, text):
            eventually(f"{program}: {text}", lambda: all(last((program, language)) == text for language in languages))

        def waiting():
            return self.node.ask("GET", "/locks/jobs/runner")[1].count(b'"waiting":%d' % (len(languages) - 1))

        eventually("all runners campaign", waiting)
        for turn, node in enumerate([None, *self.cluster.nodes]):
            other = self.cluster.nodes[turn % 3]
            if node:
                node.kill()
            other.must("PUT", "/kv/config/turn", str(turn))
            all_show("config", f"config/turn={turn}")
            all_show("discovery", " ".join(f"services/{language}=here" for language in languages))
            # The next runner takes over from one that is deposed.
            token = other.must("GET", "/locks/jobs/runner")["token"]
            other.ask("DELETE", f"/locks/jobs/runner?token={token}")
            eventually("another runner works", lambda token=token: any(job[1] > token for job in jobs()))
            self.cluster.heal()

        numbers, tokens = zip(*jobs(), strict=True)
        self.assertEqual(len(set(numbers)), len(numbers))
        self.assertEqual(list(tokens), sorted(tokens))
        self.assertEqual([name for name, process in processes.items() if process.poll() is not None], [])

    @needs_node
    def test_what_only_javascript_has(self):
        self.run_well(NODE, Path(__file__).with_name("javascript.test.mjs"))

    @needs_node
    def test_the_rows_and_pages_of_javascript(self):
        self.run_well(NODE, Path(__file__).with_name("rows.test.mjs"))

    @needs_node
    def test_the_functions_of_javascript(self):
        self.run_well(NODE, Path(__file__).with_name("functions.test.mjs"))
