"""How the clients for Python and JavaScript give births to writes."""

import asyncio
import sys
import time

from drivers import ROOT, Failed
from harness import ClientsTest
from nodes import eventually
from proxy import Proxy
from test_slots import Meddling

sys.path.insert(0, str(ROOT / "clients/python/src"))

from quoring import AsyncClient  # noqa: E402

FORGOTTEN = b'{"type": "urn:quoring:problem:forgotten", "outcome": "unknown"}'
DAY_SECONDS = 86_400


def births_at(proxy):
    """Returns the birth of each attempt at a write that has come since the last look."""
    births = [int(seen.headers["quoring-birth"]) for seen in proxy.requests if "idempotency-key" in seen.headers]
    proxy.requests.clear()
    return births


class Births(ClientsTest):
    without = "rust"

    def play(self, kind, scenario):
        """Lets each client play a scenario, with a proxy and a key of its own."""

        def act(client):
            proxy = self.proxy(kind)
            client("connect", servers=[proxy.url], timeout=60)
            scenario(client, proxy, f"{client.own}n")

        self.start()
        self.each(act)

    def test_retries_and_repeats_keep_the_first_birth(self):
        def scenario(client, proxy, key):
            cases = [(own, faults) for faults in (["lose", "lose", "refuse"], ["garble"]) for own in (False, True)]
            for total, (is_callers, faults) in enumerate(cases, 1):
                proxy.faults = list(faults)
                with self.assertRaises(Failed) as raised:
                    client("add", key=key, by="1", **({"idempotency_key": f"mine-{total}"} if is_callers else {}))
                if not is_callers:
                    client("connect", servers=[proxy.url], timeout=60)
                repeat = {"key": key, "by": "1", "idempotency_key": raised.exception.idempotency_key}
                self.assertEqual(client("add", **repeat), str(total))
                (birth,) = set(births_at(proxy))
            eventually("a decided key is free", lambda: client("add", **repeat) and births_at(proxy)[0] > birth)

        self.play(Meddling, scenario)

    def test_a_cancelled_write_keeps_its_birth(self):
        async def scenario(proxy):
            async with AsyncClient(proxy.url, timeout=60) as db:
                proxy.faults = ["lose"] * 1000
                call = asyncio.create_task(db.add("births/cancelled", idempotency_key="mine"))
                await asyncio.to_thread(eventually, "the write is sent", lambda: len(proxy.faults) < 1000)
                call.cancel()
                await asyncio.wait([call])
                proxy.faults = []
                self.assertEqual(await db.add("births/cancelled", idempotency_key="mine"), 1)
            self.assertEqual(len(set(births_at(proxy))), 1)

        asyncio.run(scenario(self.proxy(Meddling)))

    def test_a_forgotten_write_is_in_doubt_at_once(self):
        class Forgetting(Proxy):
            def forward(self, request, client):
                if "idempotency-key" not in request.headers:
                    return super().forward(request, client)
                return self.answer(client, 504, {}, FORGOTTEN)

        def scenario(client, proxy, key):
            self.fails("OutcomeUnknown", client, "add", key=key, by="1")
            # Another run of the function would send another commit.
            self.fails("OutcomeUnknown", client, "transact", steps=[{"do": "increment", "key": key}])
            self.assertEqual(len(births_at(proxy)), 2)

        self.play(Forgetting, scenario)

    def test_a_wrong_clock_does_not_matter(self):
        class Stumbling(Proxy):
            """Fails the first question for the time. It answers by itself, as no client waits long for that."""

            def forward(self, request, client):
                if request.target != "/healthz":
                    return super().forward(request, client)
                if len(self.requests) == 1:
                    return self.answer(client, 502, {}, b"")
                return self.answer(client, 200, {"Quoring-Time": int(time.time() * 1000)}, b"OK")

        def scenario(client, proxy, key):
            for total, seconds in enumerate([DAY_SECONDS, -DAY_SECONDS], 1):
                client("skew", seconds=seconds)
                self.assertEqual(client("add", key=key, by="1"), str(total))
                self.assertAlmostEqual(births_at(proxy)[0] / 1000, time.time(), delta=DAY_SECONDS / 2)

        self.play(Stumbling, scenario)

    def test_a_node_that_tells_no_time_is_not_asked_for_each_write(self):
        class Older(Proxy):
            """Answers by itself, so that no slow answer causes a probe."""

            def forward(self, request, client):
                status = self.health if request.target == "/healthz" else 200
                return self.answer(client, status, {"Quoring-Request-Id": "1", "ETag": '"1"'}, b"OK")

        def scenario(client, proxy, key):
            for health in 200, 403, 502:
                proxy.health = health
                client("connect", servers=[proxy.url], timeout=60)
                self.assertEqual([client("put", key=key, value="v") for _ in range(10)], ["1"] * 10)
                self.assertLess(sum(seen.target == "/healthz" for seen in proxy.requests), 10)
                self.assertEqual(len(births_at(proxy)), 10)

        self.play(Older, scenario)
