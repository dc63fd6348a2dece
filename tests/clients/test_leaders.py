"""How the clients for Python and JavaScript find the leader of a row."""

import json
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from drivers import ROOT, environment
from harness import ClientsTest
from nodes import Cluster, eventually
from proxy import Proxy

sys.path.insert(0, str(ROOT / "clients/python/src"))

from quoring._positions import home, position  # noqa: E402

NODE = os.environ.get("CLIENTS_NODE")
JS = (ROOT / "clients/js/src").as_uri()
TEXT = "".join(chr(ord("a") + number * number % 23) for number in range(240))
# XXH3 takes another course after 3, 8, 16 and 128 bytes, and another round after each 16 or 32.
NAMES = [TEXT[:size] for size in (1, 2, 3, 4, 7, 8, 9, 16, 17, 32, 33, 64, 65, 96, 97, 128, 129, 143, 144, 239, 240)]
NAMES += ["é", "€", "😀", "ключ", "日本語/の/鍵", "é" * 120, "a b+c%2F", f"{TEXT[:20]}/{TEXT[:130]}/{TEXT[:50]}"]
NAMES += ["/", "//", "/a", "//a", "a/", "a/b", "/a/b", "a//", "a/b/", "a/b/c", "/a/b/c", "a/b/c/d"]


def run(*command):
    return subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=60, check=True)


def positions(partitioner, names):
    """Returns what each client computes for these names, in the server's notation."""
    places = [position(partitioner, name) for name in names]
    found = {"python": [None if place is None else f"{place:016x}" for place in places]}
    if NODE:
        code = f"""
            import {{ position }} from "{JS}/positions.js";
            const places = {json.dumps(names)}.map((name) => position("{partitioner}", name));
            console.log(JSON.stringify(places.map((place) => place?.toString(16).padStart(16, "0"))));
        """
        found["javascript"] = json.loads(run(NODE, "--input-type=module", "-e", code).stdout)
    return found


def locate(node, name):
    return node.must("GET", f"/ring?key={quote(name, safe='')}")


class Positions(ClientsTest):
    def agree(self, node, partitioner, names):
        wanted = [locate(node, name)["position"] for name in names]
        for language, found in positions(partitioner, [*names, "x" * 241]).items():
            self.assertEqual(found, [*wanted, None], language)

    def test_xxh3_is_the_servers(self):
        self.agree(self.node, "xxh3", NAMES)

    def test_folders_is_the_servers(self):
        cluster = Cluster(partitioner="folders")
        self.addCleanup(cluster.close)
        self.agree(cluster.nodes[0], "folders", [*NAMES, f"/{TEXT}"])

    def test_the_other_partitioners(self):
        for partitioner, names, wanted in [
            ("crc32", ["123456789", "é"], ["cbf4392600000000", "0e048d3e00000000"]),
            ("ordered", ["é", "abcdefghi"], ["c3a9000000000000", "6162636465666768"]),
        ]:
            for language, found in positions(partitioner, names).items():
                self.assertEqual(found, wanted, language)
        self.assertEqual(position("md5", "abc"), 0x900150983CD24FB0)

    def test_the_home_of_a_range_is_at_the_end_of_its_arc(self):
        inner, last = position("folders", "a/b/c"), 2**64 - 1
        for partitioner, item, wanted in [
            ("xxh3", {"prefix": "a/b/"}, last),
            ("folders", {"prefix": "a/b/c/"}, inner | 0xFFFFF),
            ("folders", {"prefix": "/a/b"}, inner | 0xFFFFFFFFFF),
            ("folders", {"from": "a/b/1", "to": "a/c"}, inner | 0xFFFFFFFFFF),
            ("folders", {"from": "a/b/1"}, last),
            ("ordered", {"prefix": "a"}, position("ordered", "b")),
            ("ordered", {"prefix": "a", "to": "ab"}, position("ordered", "ab")),
            ("ordered", {"prefix": ""}, last),
            ("xxh3", {"key": "a", "lease": "keep"}, position("xxh3", "a")),
            ("xxh3", {"lease": "1"}, None),
        ]:
            self.assertEqual(home([item], partitioner), wanted, item)


class Answering(Proxy):
    """Answers the question for arcs itself."""

    status, led = 200, {"partitioner": "xxh3", "arcs": []}

    def forward(self, request, client):
        if request.target != "/ring/led":
            return super().forward(request, client)
        return self.answer(client, self.status, {"Quoring-Request-Id": "0"}, json.dumps(self.led).encode())


def count(proxy, target):
    return sum(request.target == target for request in proxy.requests)


class Leaders(ClientsTest):
    without = "rust"

    def reached(self, proxies, client, call, **arguments):
        """Returns the ports of the nodes that get the attempts of a call."""
        for proxy in proxies:
            proxy.requests.clear()
        client(call, **arguments)
        paths = ("/kv", "/data", "/txn")
        return [proxy.port for proxy in proxies for seen in proxy.requests if seen.target.startswith(paths)]

    def test_requests_begin_at_leaders_and_outlive_one(self):
        self.start()
        rows = list({locate(self.node, row)["shard"]: row for row in (f"led/é {n}" for n in range(40))}.values())
        self.assertGreaterEqual(len(rows), 3)
        addresses = {f"127.0.0.1:{node.port}": node for node in self.cluster.nodes}
        workers = {worker["id"]: addresses[worker["addr"]] for worker in self.node.must("GET", "/cluster")["workers"]}

        def leader_of(row):
            return workers[eventually("the row has a leader", lambda: locate(self.node, row)["leader"])]

        victim = leader_of(rows[0])
        # The first node gets what goes to no leader, so it must not be the one that leads the first row.
        nodes = sorted(self.cluster.nodes, key=lambda node: node is victim)

        def follow(client):
            for row in rows:
                cell = [client.name, row, "c"]
                for call, arguments in ("put", {"key": cell, "value": "v"}), ("get", {"key": row}):

                    def is_direct(row=row, call=call, arguments=arguments):
                        return self.reached(client.proxies, client, call, **arguments) == [leader_of(row).port]

                    eventually(f"{call} {row} goes to its leader", is_direct)
            ordered = sorted(rows, key=lambda row: position("xxh3", row))
            for pair in ordered[:2], ordered[:0:-1]:
                steps = [{"do": "put", "key": [client.name, row, "c"], "value": "v"} for row in pair]
                highest = max(pair, key=ordered.index)

                def is_at_home(steps=steps, row=highest):
                    return self.reached(client.proxies, client, "transact", steps=steps) == [leader_of(row).port]

                eventually(f"a transaction of {pair} goes to its home's leader", is_at_home)

        def begin(client):
            client.proxies = [self.proxy(Proxy, node) for node in nodes]
            client("connect", servers=[proxy.url for proxy in client.proxies], timeout=60, straight_to_leaders=True)
            follow(client)

        def add(client):
            sums = [client("add", key=[client.name, rows[0], "n"], by="1") for _ in range(5)]
            self.assertEqual(sums, list("12345"))
            self.assertNotIn(victim.port, self.reached(client.proxies, client, "get", key=rows[0]))

        self.each(begin)
        victim.kill()
        self.each(add)

    def test_only_a_sound_answer_attracts_requests(self):
        whole = {"start": "0" * 16, "end": "0" * 16}
        answers = [
            {"partitioner": "xxh3", "arcs": []},
            {"partitioner": "unknown", "arcs": [whole]},
            {"partitioner": "xxh3", "arcs": [whole, {"start": 0, "end": "x"}]},
            [whole],
        ]
        self.start()

        def check(client):
            proxies = [self.proxy(Answering) for _ in answers]
            for proxy, led in zip(proxies, answers, strict=True):
                proxy.led = led
            urls = [proxy.url for proxy in proxies]
            client("connect", servers=urls, timeout=60)
            client("get", key="k")
            self.assertEqual([count(proxy, "/ring/led") for proxy in proxies], [0] * len(proxies))
            client("connect", servers=urls, timeout=60, straight_to_leaders=True)

            def has_asked_all():
                client("get", key="k")
                return all(count(proxy, "/ring/led") for proxy in proxies)

            eventually("all nodes are asked", has_asked_all)
            for _ in range(10):
                client("get", key="k")
            self.assertEqual([count(proxy, "/kv/k") for proxy in proxies[1:]], [0, 0, 0])

        self.each(check)

    def test_programs_end_warn_once_and_read_stale_at_their_own_node(self):
        class Silent(Proxy):
            def forward(self, request, client):
                return ended.wait() and False

        ended = threading.Event()
        self.addCleanup(ended.set)
        # Each program reads until it is warned and has found the leader, which answers every read with a 410.
        python = """if True:
            import logging, sys, quoring
            warnings = []
            logging.getLogger("quoring").addFilter(warnings.append)
            db = quoring.Client(sys.argv[1], straight_to_leaders=True, timeout=60)
            is_led = False
            while not (is_led and warnings):
                try:
                    db.get("k")
                except quoring.Gone:
                    is_led = True
            db.stale().get("k")
            print(len(warnings))
        """
        javascript = f"""
            import {{ connect, Gone }} from "{JS}/node/index.js";
            let [warnings, isLed] = [0, false];
            const db = connect(process.argv[1], {{ straightToLeaders: true, onWarning: () => warnings++ }});
            while (!(isLed && warnings)) isLed = (await db.get("k").catch((error) => error)) instanceof Gone;
            await db.stale().get("k");
            console.log(warnings);
        """

        class Leading(Answering):
            led = {"partitioner": "xxh3", "arcs": [{"start": "0" * 16, "end": "0" * 16}]}

            def forward(self, request, client):
                if not request.target.startswith("/kv/"):
                    return super().forward(request, client)
                return self.answer(client, 410, {}, b'{"type": "urn:quoring:problem:gone", "outcome": "none"}')

        def check(command):
            first, second, *others = [self.proxy(kind) for kind in (Answering, Answering, Silent, Leading)]
            first.status, second.status = 403, 404
            output = run(*command, ",".join(proxy.url for proxy in (first, second, *others)))
            self.assertEqual((output.stdout, output.stderr), ("1\n", ""))

        commands = [[sys.executable, "-c", python]]
        commands += [[NODE, "--input-type=module", "-e", javascript]] if NODE else []
        with ThreadPoolExecutor() as pool:
            list(pool.map(check, commands))
