"""The application of the folder `web` under real servers, which replace their workers as it runs."""

import json
import os
import signal
import socket
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path

from drivers import environment
from harness import ClientsTest
from nodes import eventually, free_port

SERVERS = os.environ.get("CLIENTS_WEB_SERVERS")
UWSGI = "uwsgi --http-socket 127.0.0.1:{port} --master --processes 3 --threads 2 --module app:wsgi"
GUNICORN = "gunicorn --bind 127.0.0.1:{port} --workers 3 --preload --no-control-socket"
USERS = [str(number) for number in range(8)]


@unittest.skipUnless(SERVERS, "takes long: .ci/test release")
class Web(ClientsTest):
    def serve(self, command, replaces_workers=True):
        own, port, log = f"web/{self._testMethodName}/", free_port(), self.enterContext(tempfile.TemporaryFile("a+"))
        for key, value in {"config": "old", "visits": "0", **{f"users/{user}": user for user in USERS}}.items():
            self.node.must("PUT", f"/kv/{own}{key}", value)
        program, *arguments = command.format(port=port).split()
        server = subprocess.Popen(
            [f"{SERVERS}/{program}", *arguments],
            cwd=Path(__file__).with_name("web"),
            env=environment(QUORING_SERVER=f"localhost:{self.node.port}", WEB_PREFIX=own),
            stdout=log,
            stderr=log,
            process_group=0,
        )
        self.addCleanup(server.wait)
        self.addCleanup(os.killpg, server.pid, signal.SIGKILL)
        try:
            self.browse(server, own, port, replaces_workers)
            log.seek(0)
            self.assertNotIn("Traceback", log.read())
        except Exception as error:
            log.seek(0)
            error.add_note(log.read()[-4000:])
            raise

    def browse(self, server, own, port, replaces_workers):
        seen = []

        def listens():
            self.assertIsNone(server.poll(), "the server has ended")
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        def visit(user):
            connection = HTTPConnection("127.0.0.1", port, timeout=60)
            self.addCleanup(connection.close)
            connection.request("GET", f"/{user}", headers={"Connection": "close"})
            seen.append(page := json.load(connection.getresponse()))
            self.assertEqual(page["user"], user)
            return page

        def crowd(member):
            with ThreadPoolExecutor(len(USERS)) as pool:
                return {page[member] for page in pool.map(visit, USERS * 4)}

        eventually("the server listens", listens)
        eventually("several workers answer", lambda: len(crowd("pid")) > 1)
        self.node.must("PUT", f"/kv/{own}config", "new")
        eventually("the mirrors follow", lambda: crowd("config") == {"new"})
        workers = {page["pid"] for page in seen if replaces_workers}
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        eventually("the workers are gone", lambda: not any(os.path.exists(f"/proc/{pid}") for pid in workers))
        self.assertEqual(crowd("config"), {"new"})
        self.assertEqual(sorted(page["visit"] for page in seen), list(range(1, len(seen) + 1)))
        self.assertEqual(self.node.must("GET", f"/kv/{own}service"), "here")

    def test_uwsgi(self):
        self.serve(UWSGI)

    def test_uwsgi_with_fork_hooks(self):
        self.serve(f"{UWSGI} --py-call-uwsgi-fork-hooks")

    def test_gunicorn(self):
        self.serve(f"{GUNICORN} --threads 2 app:wsgi")

    def test_gevent_that_patches_in_each_worker(self):
        self.serve(f"{GUNICORN} --worker-class gevent app:wsgi")

    def test_gevent_that_patches_before_the_fork(self):
        # A patched master does not notice the end of a worker, whatever its application.
        self.serve(f"{GUNICORN} --worker-class gevent patched:wsgi", replaces_workers=False)

    def test_uvicorn(self):
        self.serve("uvicorn --host 127.0.0.1 --port {port} --workers 2 --lifespan off --factory app:asgi")
