"""A client with the option `zone` uses the nodes of that zone whenever one of them is ready."""

import itertools
import json
import signal
import socket

from harness import ClientsTest
from nodes import Cluster, eventually
from proxy import Proxy

CONNECTED = "/readyz?check=connected"
CHECKS = ("/nodes", "/readyz", CONNECTED, "/healthz", "/ring/led")


class Gateway(Proxy):
    """Stands before a node, under an address that the cluster does not list."""

    is_cut_off = False
    is_old = False
    advertised = None

    def forward(self, request, client):
        # A node that misses only the home is ready, and answers stale reads.
        is_local = request.target in ("/nodes", "/healthz", "/readyz") or "consistency=stale" in request.target
        if self.is_cut_off and not is_local:
            problem = {"type": "urn:quoring:problem:unavailable", "status": 503, "outcome": "none"}
            headers = {"Content-Type": "application/problem+json", "Quoring-Request-Id": "0"}
            return self.answer(client, 503, headers, json.dumps(problem).encode())
        if request.target != "/nodes":
            return super().forward(request, client)
        with self.send(request) as response:
            listed = json.load(response)
            for part in [listed, *listed["nodes"]] if self.is_old else ():
                del part["zone"]
            for node in listed["nodes"] if self.advertised else ():
                node["url"] = self.advertised[node["addr"]]
            return self.answer(client, response.status, dict(response.getheaders()), json.dumps(listed).encode())

    def work(self):
        return [request for request in self.requests if request.target not in CHECKS]

    def count(self, method, start):
        return sum(request.method == method and request.target.startswith(start) for request in self.requests)


class Zones(ClientsTest):
    """The first node is in the west, and the other two are in the east."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(zones=["west", "east", "east"])
        cls.addClassCleanup(cls.cluster.close)

    def setUp(self):
        self.addCleanup(self.cluster.heal)

    def begin(self, **variables):
        """Starts the clients, each with a gateway of its own before each node."""
        self.start(**variables)
        for client in self.clients:
            client.gateways = [self.proxy(Gateway, node) for node in self.cluster.nodes]
            client.numbers = itertools.count(1)

    def dial(self, client, order=(0, 1, 2), **options):
        client("connect", servers=[client.gateways[index].url for index in order], timeout=60, **options)

    def add(self, client):
        """Adds to a number, and returns the gateways that the addition has passed."""
        before = [gateway.count("PATCH", "/kv/") for gateway in client.gateways]
        client.last = client("add", key=f"{client.own}n", by="1")
        self.assertEqual(client.last, str(next(client.numbers)))
        return {index for index, it in enumerate(client.gateways) if it.count("PATCH", "/kv/") > before[index]}

    def add_and_see(self, client):
        """Works as `add`, and expects exactly that change from the watch."""
        passed = self.add(client)
        self.assertEqual(self.changes(client, 1)[0].get("value"), client.last)
        return passed

    def until_at(self, client, indexes):
        eventually(f"the calls go to {indexes}", lambda: self.add_and_see(client) <= indexes)

    def until_back(self, client, index):
        """Waits until the calls and the watch have moved to a gateway."""
        gateway = client.gateways[index]
        self.until_at(client, {index})
        eventually("the watch returns", lambda: self.add_and_see(client) and gateway.streams)
        self.add_and_see(client)

    def test_the_list_of_nodes_names_the_zones(self):
        zones = {f"127.0.0.1:{node.port}": node.zone for node in self.cluster.nodes}
        for node in self.cluster.nodes:
            listed = node.must("GET", "/nodes")
            self.assertCountEqual(listed["nodes"], [{"addr": addr, "zone": zone} for addr, zone in zones.items()])
            self.assertEqual((listed["zone"], {*listed}), (node.zone, {"nodes", "cluster", "zone"}))

    def test_calls_watches_and_leases_stay_in_the_zone(self):
        self.begin()

        def play(client):
            self.dial(client, zone="east", straight_to_leaders=True)
            eventually("the calls go to the east", lambda: 0 not in self.add(client))
            west, *east = client.gateways
            west.requests.clear()
            client("watch", prefix=f"{client.own}n")
            client("lock", name=client.own, ttl=9)
            for number in range(30):
                client("put", key=f"{client.own}{number}", value="v")
                self.add_and_see(client)
            eventually("the lease is renewed", lambda: any(gateway.count("PATCH", "/leases/") for gateway in east))
            client("unlock")
            self.assertEqual(west.work(), [])

        self.each(play)

    def test_a_new_client_asks_for_the_zones_before_its_first_watch(self):
        self.begin()

        def begins_in_the_zone(client):
            # The client waits only briefly for the zones, which a busy machine may miss.
            self.dial(client, zone="east")
            before = client.gateways[0].count("GET", "/watch/")
            client("mirror", prefix=client.own)
            return client.gateways[0].count("GET", "/watch/") == before

        self.each(lambda client: eventually("a mirror begins in the east", lambda: begins_in_the_zone(client)))

    def test_a_retry_leaves_the_zone_and_later_calls_use_its_other_node(self):
        self.begin()

        def play(client):
            # The other node of the east follows in turn.
            self.dial(client, order=(1, 2, 0), zone="east")
            east = client.gateways[1:3]
            eventually("both are checked", lambda: self.add(client) and all(it.count("GET", "/readyz") for it in east))
            for gateway in east:
                gateway.is_cut_off = True
            self.assertIn(self.add(client), [{0, 1}, {0, 2}])
            east[1].is_cut_off = False
            eventually("the calls go to the other node", lambda: self.add(client) == {2})

        self.each(play)

    def test_stale_reads_stay_in_a_zone_that_is_cut_off(self):
        self.begin()

        def play(client):
            west = client.gateways[0]
            client("connect", servers=[self.cluster.nodes[0].url], timeout=60)
            client("put", key=f"{client.own}k", value="v")
            self.dial(client, zone="west")
            eventually("the west is checked", lambda: self.add(client) == {0} and west.count("GET", "/readyz"))
            west.is_cut_off = True
            eventually("a check has failed", lambda: self.add(client) and west.count("GET", CONNECTED))
            client("get_stale", key=f"{client.own}k")
            self.assertEqual([gateway.count("GET", "/kv/") for gateway in client.gateways], [1, 0, 0])

        self.each(play)

    def test_a_listed_node_of_the_zone_is_preferred_to_a_load_balancer(self):
        self.begin()

        def play(client):
            balancer = self.proxy(Gateway, self.cluster.nodes[0])
            for gateway in balancer, *client.gateways:
                gateway.advertised = {f"127.0.0.1:{other.port}": other.url for other in client.gateways}
            client("connect", servers=[balancer.url, client.gateways[0].url], timeout=60, zone="west")
            eventually("the calls go to the listed node", lambda: self.add(client) == {0})

        self.each(play)

    def test_a_tunnel_is_used_while_no_listed_node_of_the_zone_answers(self):
        self.begin()

        def play(client):
            silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
            listed = f"http://127.0.0.1:{silent.getsockname()[1]}"
            for gateway in client.gateways:
                gateway.advertised = {f"127.0.0.1:{other.port}": other.url for other in client.gateways}
                gateway.advertised[f"127.0.0.1:{client.gateways[0].port}"] = listed
            client("connect", servers=[client.gateways[1].url, client.gateways[0].url, listed], timeout=60, zone="west")
            eventually("the calls go through the tunnel", lambda: self.add(client) == {0})

        self.each(play)

    def leave_and_return(self, fault):
        self.begin()
        self.each(lambda client: (self.dial(client, order=(1, 2, 0), zone="west"), client("watch", prefix=client.own)))
        self.each(lambda client: self.until_back(client, 0))
        fault(self.cluster.nodes[0])
        self.each(lambda client: self.until_at(client, {1, 2}))
        self.each(lambda client: client.gateways[0].cut_streams())
        self.cluster.heal()
        self.each(lambda client: self.until_back(client, 0))

    def test_a_killed_zone_is_left_until_it_is_back(self):
        self.leave_and_return(lambda node: node.kill())

    def test_a_frozen_zone_is_left_until_it_is_back(self):
        self.leave_and_return(lambda node: node.signal(signal.SIGSTOP))

    def test_no_call_returns_to_a_zone_that_is_cut_off(self):
        self.begin()

        def play(client):
            west = client.gateways[0]
            self.dial(client, zone="west")
            client("watch", prefix=client.own)
            self.until_back(client, 0)
            west.is_cut_off = True
            west.cut_streams()
            self.until_at(client, {1, 2})
            west.requests.clear()
            eventually("two checks have failed", lambda: self.add_and_see(client) and west.count("GET", CONNECTED) > 1)
            self.assertEqual(west.work(), [])
            west.is_cut_off = False
            self.until_back(client, 0)

        self.each(play)

    def test_discovery_leads_to_the_zone_of_the_variable(self):
        gateways = [self.proxy(Gateway, node) for node in self.cluster.nodes]
        for gateway in gateways:
            gateway.advertised = {f"127.0.0.1:{other.port}": other.url for other in gateways}
        self.start(QUORING_SERVER=gateways[1].url, QUORING_ZONE="west")

        def play(client):
            def reaches_the_west():
                client("put", key=f"{client.own}k", value=client.name)
                return any(request.body == client.name.encode() for request in gateways[0].requests)

            client("connect", timeout=60, discover=True)
            eventually("a call reaches the west", reaches_the_west)

        self.each(play)

    def test_the_read_of_an_absent_key_starts_the_discovery(self):
        self.begin()

        def play(client):
            self.dial(client, order=(1,), discover=True, lazily=True)
            self.assertIsNone(client("get", key=f"{client.own}absent"))
            self.assertTrue(client.gateways[1].count("GET", "/nodes"))

        self.each(play)

    def test_an_unknown_zone_or_an_older_node_changes_nothing(self):
        self.begin()

        def play(client):
            for zone, is_old in ("nowhere", False), ("east", True):
                for gateway in client.gateways:
                    gateway.is_old = is_old
                self.dial(client, zone=zone)
                client("watch", prefix=client.own)
                self.assertEqual([self.add_and_see(client) for _ in range(5)], [{0}] * 5)

        self.each(play)

    def test_a_client_without_a_zone_asks_nothing(self):
        self.begin()

        def play(client):
            for options in {}, {"zone": ""}:
                self.dial(client, **options)
                client("watch", prefix=client.own)
                self.assertEqual(self.add_and_see(client), {0})
            asked = {request.target for gateway in client.gateways for request in gateway.requests}
            self.assertEqual(asked & {"/nodes", "/readyz"}, set())

        self.each(play)
