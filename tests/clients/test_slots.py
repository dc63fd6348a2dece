"""How the clients for Python and JavaScript use slots."""

import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from drivers import ROOT, Failed
from harness import ClientsTest
from proxy import Proxy

sys.path.insert(0, str(ROOT / "clients/python/src"))

from quoring import Client  # noqa: E402

UNAVAILABLE = b'{"type": "urn:quoring:problem:unavailable", "outcome": "none"}'


class Meddling(Proxy):
    """Treats the next writes as its `faults` say."""

    def __init__(self, port):
        super().__init__(port)
        self.faults = []

    def forward(self, request, client):
        fault = self.faults.pop(0) if self.faults and request.method != "GET" else None
        if fault is None:
            return super().forward(request, client)
        if fault == "refuse":
            return self.answer(client, 503, {"Retry-After": "600"}, UNAVAILABLE)
        with self.send(request) as response:
            body = response.read()
        return fault == "garble" and self.answer(client, 200, {"Quoring-Request-Id": "1"}, body)


def slots_at(proxy):
    """Returns the slot and the number of each call that has come since the last look, or `None` for no slot."""
    writes = [request.headers for request in proxy.requests if request.method != "GET"]
    proxy.requests.clear()
    # The attempts of one call count once, unless their slots differ.
    calls = dict.fromkeys((headers["idempotency-key"], headers.get("quoring-slot")) for headers in writes)
    return [slot and (slot.partition(":")[0], int(slot.partition(":")[2])) for _, slot in calls]


class Slots(ClientsTest):
    without = "rust"

    def meet(self, client):
        """Connects a client, and lets it see the offer. Returns its proxy."""
        proxy = self.proxy(Meddling)
        client("connect", servers=[proxy.url], timeout=60)
        client("put", key=f"{client.own}first", value="v")
        self.assertEqual(slots_at(proxy), [None])
        return proxy

    def test_one_slot_serves_calls_in_turn(self):
        self.start()

        def write(client):
            proxy, key = self.meet(client), f"{client.own}k"
            version = client("put", key=key, value="text")
            self.fails("Conflict", client, "put", key=key, value="v", version=str(int(version) + 1))
            self.fails("Refused", client, "add", key=key, by="1")
            self.assertEqual([client("delete", key=key) for _ in range(2)], [True, False])
            proxy.faults = ["lose"]
            self.assertEqual(client("add", key=["slots", client.name, "n"], by="1"), "1")
            headers = proxy.requests[-1].headers
            self.assertRegex(headers["quoring-slot"], r"^[0-9a-f]{32}:6$")
            self.assertRegex(headers["idempotency-key"], f"^slot:{headers['quoring-slot']}:[0-9a-f-]+;birth=[0-9]+$")
            name = headers["quoring-slot"][:32]
            self.assertEqual(slots_at(proxy), [(name, number) for number in range(1, 7)])

            client("add", key=key, by="1", idempotency_key="slot:of-my-own:1:key")
            client("swap", key=key, value="v", version=client("get", key=key)["version"])
            client("put", key=key, value="v")
            self.assertEqual(slots_at(proxy), [None, None, (name, 7)])

        self.each(write)

    def test_a_doubted_write_is_applied_once_by_any_client(self):
        self.start()

        def doubt(client, proxy, key, faults):
            proxy.faults = faults
            with self.assertRaises(Failed) as raised:
                client("add", key=key, by="1")
            self.assertEqual(raised.exception.kind, "OutcomeUnknown")
            return key, raised.exception.idempotency_key

        def write(client):
            proxy, key = self.meet(client), f"{client.own}n"
            doubts = [doubt(client, proxy, key, ["garble"]), doubt(client, proxy, key, ["lose", "refuse"])]
            # These writes go to the same shard, where they would replace the record of a slot that is used again.
            self.assertEqual([client("add", key=key, by="1") for _ in range(3)], list("345"))
            garbled, lost, after_refusal, first, second = slots_at(proxy)
            self.assertEqual(len({garbled[0], lost[0], first[0]}), 3)
            self.assertEqual((after_refusal, first[1], second), (None, 1, (first[0], 2)))
            return doubts

        doubts = self.each(write)

        def repeat(client):
            # A new client has seen no offer.
            client("connect", servers=[self.proxy(Proxy).url], timeout=60)
            for own in doubts:
                self.assertEqual([client("add", key=key, by="1", idempotency_key=id) for key, id in own], ["1", "2"])
                self.assertEqual(client("get", key=own[0][0])["value"], "5")

        self.each(repeat)

    def test_a_slot_that_a_clone_has_used_is_given_up(self):
        self.start()

        def write(client):
            proxy, key = self.meet(client), f"{client.own}n"
            client("add", key=key, by="1")
            ((name, _),) = slots_at(proxy)
            client("add", key=key, by="1", idempotency_key=f"slot:{name}:2:clone")
            self.assertEqual(client("add", key=key, by="1"), "3")
            self.assertIn(";birth=", proxy.requests[-1].headers["idempotency-key"])

        self.each(write)

    def test_threads_and_a_forked_child_share_no_slot(self):
        class Gathering(Proxy):
            """Holds writes back until all threads have one under way."""

            barrier = None

            def forward(self, request, client):
                if (barrier := self.barrier) and request.method != "GET":
                    barrier.wait(60)
                return super().forward(request, client)

        proxy = self.proxy(Gathering)
        db = self.enterContext(Client(proxy.url, timeout=60))
        db.put("slots/fork", "0")
        self.assertEqual(slots_at(proxy), [None])
        proxy.barrier = threading.Barrier(4, action=lambda: setattr(proxy, "barrier", None))
        with ThreadPoolExecutor(4) as pool:
            self.assertCountEqual(pool.map(db.add, ["slots/fork"] * 4), [1, 2, 3, 4])
        names = {name for name, _ in slots_at(proxy)}
        self.assertEqual(len(names), 4)

        child = os.fork()
        if not child:
            try:
                os._exit(0 if db.add("slots/fork") == 5 else 1)
            finally:
                os._exit(2)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.assertEqual(db.add("slots/fork"), 6)
        self.assertEqual([(name in names, number) for name, number in slots_at(proxy)], [(False, 1), (True, 2)])
