"""Scenarios in which nodes, connections or the clients themselves fail. Every client plays each of them."""

import re
import signal
import threading
from urllib.parse import quote

from harness import ClientsTest
from nodes import Cluster, eventually
from proxy import Proxy


class Faults(ClientsTest):
    def count_through(self, fault):
        """Each client adds to a number that it also watches, while its node fails. Each addition counts once."""
        self.connect(self.cluster.urls[:1], discover=True)
        self.each(lambda client: client("watch", prefix=client.own))
        # The last client to arrive causes the fault, so the others are in the middle of their calls.
        arrived, turn = [], threading.Lock()

        def count(client):
            total, end = 0, None
            while total != end:
                total += 1
                self.assertEqual(client("add", key=f"{client.own}n", by="1"), str(total))
                with turn:
                    if total == 5:
                        arrived.append(client)
                        if len(arrived) == len(self.clients):
                            fault()
                    if end is None and len(arrived) == len(self.clients):
                        end = total + 20
            values = [event.get("value") for event in self.changes(client, total)]
            self.assertEqual(values, [str(number + 1) for number in range(total)])

        self.each(count)

    def test_a_killed_node(self):
        self.count_through(self.cluster.nodes[0].kill)

    def test_a_frozen_node(self):
        self.count_through(lambda: self.cluster.nodes[0].signal(signal.SIGSTOP))

    def test_a_frozen_node_is_left_by_a_probe(self):
        """Without a probe, an attempt would last half of the timeout, which is longer than this test waits."""
        self.connect(timeout=290)
        self.each(lambda client: client("lock", name=client.own, ttl=60))
        self.each(lambda client: client("observe", name=client.own))
        self.cluster.nodes[0].signal(signal.SIGSTOP)
        self.each(lambda client: (client("unlock"), self.assertIsNone(client("observe", name=client.own))))

    def test_a_lost_answer_is_applied_once(self):
        class Losing(Proxy):
            seen = set()

            def forward(self, request, client):
                key = request.headers.get("idempotency-key")
                if key is None or key in self.seen:
                    return super().forward(request, client)
                self.seen.add(key)
                with self.send(request) as response:
                    response.read()
                return len(self.seen) % 2 and self.answer(client, 502, {}, b"Bad Gateway")

        self.connect([self.proxy(Losing).url])

        def write(client):
            self.assertEqual([client("add", key=f"{client.own}n", by="1") for _ in range(3)], ["1", "2", "3"])
            version = client("put", key=f"{client.own}k", value="a")
            version = client("put", key=f"{client.own}k", value="b", version=version)
            client("swap", key=f"{client.own}k", value="c", version=version)
            self.assertTrue(client("delete", key=f"{client.own}k"))

        self.each(write)

    def test_errors_tell_whether_a_write_may_have_been_applied(self):
        class Vanishing(Proxy):
            """Passes a write on, and then refuses connections."""

            def forward(self, request, client):
                if request.method == "GET":
                    return super().forward(request, client)
                self.send(request).close()
                self.close()
                return False

        self.start()

        def write(client):
            client("connect", servers=[self.proxy(Vanishing).url], timeout=3)
            key = f"{client.own}k"
            # A library may repeat a request by itself if its connection has been used before.
            client("get", key=key)
            self.fails("OutcomeUnknown", client, "put", key=key, value="first")
            self.fails("Unavailable", client, "put", key=key, value="second")
            self.assertEqual(self.node.must("GET", f"/kv/{key}"), "first")

        self.each(write)

    def test_retry_after_is_honoured(self):
        class Busy(Proxy):
            def forward(self, request, client):
                return self.answer(client, 429, {"Retry-After": "600"}, b"slow down")

        proxy = self.proxy(Busy)
        self.connect([proxy.url, self.node.url])
        self.each(lambda client: self.assertRaisesRegex(Exception, "429", client, "get", key="k"))
        self.assertEqual(sum(request.target == "/kv/k" for request in proxy.requests), len(self.clients))

    def test_a_split_under_a_watch(self):
        self.connect()
        self.each(lambda client: (client("watch", prefix=client.own), client("mirror", prefix=client.own)))
        keys = [f"{number:02}" for number in range(30)]
        for turn in range(3):
            if turn:
                shards = self.node.must("GET", "/cluster")["shards"]
                self.node.must("POST", f"/cluster/shards/{shards[turn]['id']}/split")
            value = str(turn)
            self.each(lambda client, value=value: [client("put", key=client.own + key, value=value) for key in keys])

        def check(client):
            events = self.changes(client, 3 * len(keys))
            for key in keys:
                self.assertEqual([event["value"] for event in events if event["key"] == client.own + key], list("012"))
            wanted = {client.own + key: "2" for key in keys}
            eventually("the mirror follows", lambda: client("mirrored")["keys"] == wanted)

        self.each(check)

    def test_a_stream_that_breaks_within_a_write(self):
        class Breaking(Proxy):
            """Ends the first stream that has each value, before the position that follows."""

            seen = set()

            def relay(self, line, client):
                if line.startswith(b"id:") and (last := getattr(client, "last", None)) and last not in self.seen:
                    return self.seen.add(last)
                if b'"version"' in line:
                    client.last = line
                return super().relay(line, client)

        proxy = self.proxy(Breaking)
        self.connect([proxy.url])
        self.each(lambda client: client("watch", prefix=client.own))

        def check(client):
            keys = [f"{client.own}{number}" for number in range(20)]
            self.node.must("POST", "/batch", [{"op": "put", "key": key, "value": "v"} for key in keys])
            self.assertCountEqual([event["key"] for event in self.changes(client, len(keys))], keys)
            self.node.must("PUT", f"/kv/{keys[0]}", "last")
            self.assertEqual(self.changes(client, 1)[0]["value"], "last")

        self.each(check)
        self.assertTrue(proxy.seen)

    def test_a_mirror_outlives_a_reset(self):
        class Forgetting(Proxy):
            """Can hold a snapshot back before its end, and lose a position."""

            may_sync = threading.Event()
            held = []
            is_resetting = False

            def relay(self, line, client):
                if self.is_resetting and line.startswith(b"event: synced"):
                    self.held.append(client)
                    self.may_sync.wait()
                return super().relay(line, client)

            def forward(self, request, client):
                if self.is_resetting and "after=" in request.target:
                    self.answer(client, 200, {"Content-Type": "text/event-stream"}, None)
                    client.wfile.write(b"event: reset\nid: \ndata: {}\n\n")
                    return False
                return super().forward(request, client)

        proxy, large = self.proxy(Forgetting), "x" * 300_000
        self.addCleanup(proxy.may_sync.set)
        self.connect([proxy.url])
        before = {"gone": "1", "large": large}
        self.each(lambda client: [client("put", key=client.own + key, value=value) for key, value in before.items()])
        self.each(lambda client: client("mirror", prefix=client.own))

        def shown(client):
            return {key.removeprefix(client.own): value for key, value in client("mirrored")["keys"].items()}

        proxy.is_resetting = True
        proxy.cut_streams()
        eventually("all snapshots are held back", lambda: len(proxy.held) >= len(self.clients))
        after = {"new": "2", "large": large + "y"}
        self.each(lambda client: client("delete", key=f"{client.own}gone"))
        self.each(lambda client: [client("put", key=client.own + key, value=value) for key, value in after.items()])
        self.each(lambda client: self.assertTrue(shown(client) == before))
        proxy.may_sync.set()
        self.each(lambda client: eventually("the mirror follows", lambda: shown(client) == after))

    def test_an_outage_under_a_lease(self):
        ttl = 6
        self.connect()
        self.each(lambda client: client("register", key=f"{client.own}service", value="here", ttl=ttl))
        self.each(lambda client: (client("lock", name=client.own, ttl=ttl), client("mirror", prefix=client.own)))
        versions = self.each(lambda client: client("get", key=f"{client.own}service")["version"])
        for node in self.cluster.nodes[:2]:
            node.kill()

        def suffer(client):
            client("until_lost")
            eventually("the registration is in doubt", lambda: not client("registered"))
            eventually("the mirror is old", lambda: client("mirrored")["age"] > ttl)
            self.assertEqual(client("mirrored")["keys"], {f"{client.own}service": "here"})

        self.each(suffer)
        self.cluster.heal()
        self.each(lambda client: eventually("the registration holds again", lambda: client("registered")))
        self.assertEqual(self.each(lambda client: client("get", key=f"{client.own}service")["version"]), versions)
        self.each(lambda client: eventually("the mirror is current", lambda: client("mirrored")["age"] < ttl / 2))

    def test_a_registration_comes_back(self):
        self.start()

        def lose(client):
            key, proxy = f"{client.own}service", self.proxy(Proxy)
            client("connect", servers=[proxy.url], timeout=60)
            client("register", key=key, value="here", ttl=6)

            def lease():
                (result,) = self.node.must("POST", "/batch", [{"op": "get", "key": key}])
                return result["status"] == 200 and result["lease"]["id"]

            first = lease()
            self.node.must("DELETE", f"/kv/{key}")
            self.assertEqual(eventually("the key is back", lease), first)
            self.node.must("DELETE", f"/leases/{first}")
            eventually("the key has a new lease", lambda: lease() not in (False, first))
            eventually("the client knows that", lambda: client("registered"))
            # Another client's value stays until it is gone, even across a new lease.
            second = lease()

            def is_new_renewal(request):
                return request.method == "PATCH" and second not in request.target

            self.node.must("PUT", f"/kv/{key}", "theirs")
            eventually("the client knows that", lambda: not client("registered"))
            proxy.requests.clear()
            self.node.must("DELETE", f"/leases/{second}")
            eventually("the client renews a new lease", lambda: any(map(is_new_renewal, proxy.requests)))
            self.assertEqual(client("get", key=key)["value"], "theirs")
            self.node.must("DELETE", f"/kv/{key}")
            eventually("the key is back", lease)
            client("unregister")
            eventually("the key is gone", lambda: not lease())

        self.each(lose)

    def test_a_paused_lock_holder(self):
        self.connect()
        ttl = 4

        def pause(client):
            name, key = client.own, f"{client.own}author"
            token = int(client("lock", name=name, ttl=ttl))
            client("fenced_put", key=key, value="first")
            client.process.send_signal(signal.SIGSTOP)
            lease = self.node.must("POST", "/leases?ttl=5m")["id"]
            path = f"/locks/{quote(name, safe='')}?lease={lease}&wait=5s"
            self.assertGreater(eventually("the lock is free", lambda: self.node.must("PUT", path).get("token")), token)
            client.process.send_signal(signal.SIGCONT)
            self.fails("LockLost", client, "fenced_put", key=key, value="second")
            client("until_lost")
            self.assertEqual(client("get", key=key)["value"], "first")
            self.fails("Locked", client, "lock", name=name, ttl=ttl, wait=False)

        self.each(pause)

    def test_an_election_goes_on_after_each_loss(self):
        self.connect()

        def depose(client):
            name, key = f"{client.own}leader", f"{client.own}terms"
            self.assertIsNone(client("observe", name=name))
            client("campaign", name=name, key=key, ttl=10)
            for term in "123":
                token = eventually("there is a leader", lambda: client("observe", name=name))
                eventually("it leads", lambda term=term: (client("get", key=key) or {}).get("value") == term)
                self.node.must("DELETE", f"/locks/{name}?token={token}")

        self.each(depose)

    def test_a_campaign_outlasts_a_proxy_without_nodes_and_a_lost_place(self):
        class Flaky(Proxy):
            is_down = False

            def forward(self, request, client):
                return self.answer(client, 502, {}, b"") if self.is_down else super().forward(request, client)

        self.start()

        def campaign(client):
            name, key, proxy = f"{client.own}leader", f"{client.own}terms", self.proxy(Flaky)
            holder = self.node.must("POST", "/leases?ttl=10m")["id"]
            self.node.must("PUT", f"/locks/{name}?lease={holder}")
            client("connect", servers=[proxy.url], timeout=2)
            client("campaign", name=name, key=key, ttl=2)

            def queued():
                return self.node.must("GET", f"/locks/{name}")["waiting"]

            eventually("it waits", queued)
            lease = re.search(r"lease=(\w+)", [seen for seen in proxy.requests if seen.method == "PUT"][-1].target)[1]
            self.node.must("DELETE", f"/locks/{name}?lease={lease}")
            eventually("it waits again", queued)
            proxy.is_down = True
            eventually("its lease has ended", lambda: not queued())
            proxy.requests.clear()
            eventually("it has asked for a while", lambda: len(proxy.requests) > 12)
            proxy.is_down = False
            self.node.must("DELETE", f"/leases/{holder}")
            eventually("it leads", lambda: self.node.ask("GET", f"/kv/{key}")[0] == 200)

        self.each(campaign)

    def test_a_rotated_token_over_tls(self):
        self.cluster = cluster = Cluster(has_tls=True)
        self.addCleanup(cluster.close)
        node, file = cluster.nodes[0], cluster.dir / "token"
        cluster.root = node.must("POST", "/auth/enable")["secret"]
        rights = [{"table": table, "can": ["read", "write", "list"]} for table in ("kv", "locks")]
        first = node.must("POST", "/auth/tokens", {"name": "app", "rights": rights})["secret"]

        def is_everywhere(secret, status):
            root, cluster.root = cluster.root, secret
            statuses = [other.ask("GET", "/auth/self")[0] for other in cluster.nodes]
            cluster.root = root
            return statuses == 3 * [status]

        eventually("all nodes know the token", lambda: is_everywhere(first, 200))
        file.write_text(f"{first}\r\n", encoding="utf-8-sig")
        self.start(QUORING_SERVER=node.url, QUORING_CA=cluster.ca)
        self.each(lambda client: client("connect", timeout=60))
        self.each(lambda client: self.fails("Unauthorized", client, "get", key="k"))
        self.each(lambda client: client("connect", timeout=60, token_file=str(file), discover=True))
        self.each(lambda client: self.fails("Forbidden", client, "get", key=["other", "r", "c"]))
        self.each(lambda client: client("watch", prefix=client.own))

        second = node.must("POST", "/auth/tokens/app/rotate?grace=1s")["secret"]
        file.write_text(second, encoding="utf-16")
        eventually("the old secret is refused", lambda: is_everywhere(first, 401))
        # The clients have learnt the other nodes with a token that has rights only to data.
        node.kill()
        self.each(lambda client: client("put", key=f"{client.own}k", value="v"))
        self.each(lambda client: self.assertEqual(self.changes(client, 1)[0]["value"], "v"))

        # Revoking a token frees its locks at once, and the holders must not count on the TTL.
        self.each(lambda client: client("lock", name=client.own, ttl=600))
        cluster.nodes[1].must("DELETE", "/auth/tokens/app")
        self.each(lambda client: client("until_lost"))
