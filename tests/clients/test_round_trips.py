"""The requests by which the clients save round trips."""

import asyncio
import sys

from drivers import ROOT
from harness import ClientsTest
from proxy import Proxy

sys.path.insert(0, str(ROOT / "clients/python/src"))

from quoring import AsyncClient, Client  # noqa: E402


def deleted(proxy):
    return [request.target.split("/")[1] for request in proxy.requests if request.method == "DELETE"]


class RoundTrips(ClientsTest):
    def test_a_lock_without_cells_is_released_ahead_of_its_lease(self):
        self.start()

        def release(client):
            proxy = self.proxy(Proxy)
            client("connect", servers=[proxy.url], timeout=60)
            client("lock", name=client.own, ttl=60)
            client("fenced_put", key=client.own, value="v")
            client("unlock")
            self.assertEqual(deleted(proxy), ["locks", "leases"])

        self.each(release)

    def test_the_cells_of_a_lock_vanish_with_it(self):
        proxy = self.proxy(Proxy)
        with Client(proxy.url) as db, db.lock("round-trips") as lock:
            db.put("round-trips", "v", lease=lock.lease)
        self.assertEqual(deleted(proxy), ["leases"])

    def test_the_lease_of_a_lock_is_a_plain_attribute(self):
        proxy = self.proxy(Proxy)

        async def hold():
            async with AsyncClient(proxy.url) as db:
                async with db.lock("round-trips/attribute") as lock:
                    members = vars(lock)
                async with lock:
                    await db.put("round-trips", "v", lease=members["lease"])
            lock.lease = "mine"
            return lock.lease

        self.assertEqual(asyncio.run(hold()), "mine")
        self.assertEqual(deleted(proxy), ["leases", "leases"])

    def test_only_a_drawn_key_of_a_leased_put_is_called_random(self):
        proxy = self.proxy(Proxy)
        with Client(proxy.url) as db, db.lease(60) as lease:
            db.put("round-trips", "v", lease=lease.id)
            db.put("round-trips", "v", lease=lease.id, idempotency_key="round-trips")
        puts = [request for request in proxy.requests if request.method == "PUT"]
        self.assertEqual(["random-key" in put.headers["prefer"] for put in puts], [True, False])
