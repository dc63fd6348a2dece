"""What the tests of this folder share: one cluster, and a way to let all clients act at once."""

import atexit
import functools
import re
import unittest
from concurrent.futures import ThreadPoolExecutor

import drivers
from nodes import Cluster


@functools.cache
def shared_cluster():
    cluster = Cluster()
    atexit.register(cluster.close)
    return cluster


def code_of(page, language):
    """Returns the examples of a page of the manual as one program."""
    blocks = re.findall(rf"^```{language}\n(.*?)^```", (drivers.ROOT / page).read_text(), re.DOTALL | re.MULTILINE)
    assert blocks, page
    return "\n".join(blocks)


class ClientsTest(unittest.TestCase):
    """Gives each test fresh clients of a healthy cluster."""

    maxDiff = None
    without = ""
    """The client that does not play these scenarios."""

    def setUp(self):
        self.cluster = shared_cluster()
        self.node = self.cluster.nodes[-1]
        self.addCleanup(self.cluster.heal)

    def start(self, **variables):
        self.clients = drivers.start_all(self.without, **variables)
        for client in self.clients:
            # Each client has names of its own.
            client.own = f"{self._testMethodName[5:30]}/{client.name}/"
            self.addCleanup(client.close)

    def connect(self, servers=None, timeout=60, **options):
        self.start()
        self.each(lambda client: client("connect", servers=servers or self.cluster.urls, timeout=timeout, **options))

    def each(self, act):
        """Lets all clients act at once, and returns their results."""

        def named(client):
            try:
                return act(client)
            except Exception as error:
                error.add_note(f"with the client {client.name}")
                raise

        with ThreadPoolExecutor(len(self.clients)) as pool:
            return list(pool.map(named, self.clients))

    def proxy(self, kind, node=None):
        proxy = kind((node or self.node).port)
        self.addCleanup(proxy.close)
        return proxy

    def fails(self, kind, client, call, **arguments):
        """Returns the text of the error that a call must have."""
        with self.assertRaises(drivers.Failed) as raised:
            client(call, **arguments)
        self.assertEqual(raised.exception.kind, kind, raised.exception)
        return str(raised.exception)

    def changes(self, client, count):
        """Returns the next changes of a client's watch. A `reset` counts as one."""
        events = iter(lambda: client("next_event"), None)
        return [next(event for event in events if event["kind"] != "synced") for _ in range(count)]
