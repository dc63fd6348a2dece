"""What only the Python client has: its checks of types, threads, forks and cancellation."""

import asyncio
import gc
import inspect
import itertools
import json
import math
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

from drivers import ROOT
from harness import ClientsTest
from nodes import eventually
from proxy import Proxy

sys.path.insert(0, str(ROOT / "clients/python/src"))

import quoring  # noqa: E402
from quoring import AsyncClient, Client, Json, ops  # noqa: E402
from quoring._credentials import Token  # noqa: E402


class Python(ClientsTest):
    def setUp(self):
        super().setUp()
        self.db = self.enterContext(Client(self.cluster.urls, timeout=60))

    def test_both_clients_have_the_same_calls(self):
        def public(kind):
            return {name for name in dir(kind) if not name.startswith("_")}

        self.assertEqual(public(Client), public(AsyncClient))
        self.assertEqual(public(quoring.Transaction), public(quoring.AsyncTransaction))
        self.assertEqual(inspect.signature(Client).parameters, inspect.signature(AsyncClient).parameters)
        self.assertEqual(Client.put.__doc__, AsyncClient.put.__doc__)

    def test_a_session_of_another_cluster_is_no_lost_lease(self):
        session = self.db.session("ENTG-rYAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAE")
        self.assertRaises(quoring.Gone, session.put, "k", "v")
        self.assertRaises(quoring.Gone, session.txn, ops.put("k", "v"))

    def test_bad_input_is_refused_before_anything_is_sent(self):
        proxy = self.proxy(Proxy)
        db = self.enterContext(Client(proxy.url))
        for kind, words, call in [
            (TypeError, "a key must be a str", lambda: db.get(b"k")),
            (TypeError, "a key must be a str", lambda: db.get(("table", "row"))),
            (TypeError, "a value must be bytes", lambda: db.put("k", 8080)),
            (TypeError, "a value must be bytes", lambda: db.put("k", {"a": 1})),
            (TypeError, "a version must be an int", lambda: db.update("k", "v", version=None)),
            (TypeError, "ttl must be a number", lambda: db.put("k", "v", ttl="10s")),
            (TypeError, "by must be an int", lambda: db.add("k", 1.5)),
            (TypeError, "a patch must be a dict", lambda: db.merge("k", [{"op": "add"}])),
            (TypeError, "each argument must be", lambda: db.txn([ops.get("k")])),
            (TypeError, "a blocking function", lambda: db.campaign("l", asyncio.sleep)),
            (TypeError, "a blocking function", lambda: db.transact(asyncio.sleep)),
            (ValueError, "limit must be from 1 ", lambda: db.transact(lambda tx: tx.list(limit=0))),
            (ValueError, "1,001 items", lambda: db.transact(lambda tx: [tx.delete(str(n)) for n in range(1001)])),
            (ValueError, "need a transaction", lambda: db.batch(ops.list("k"))),
            (ValueError, "a key is empty", lambda: db.delete("")),
            (ValueError, "1,025 bytes", lambda: db.get("k" * 1025)),
            (ValueError, "surrogate", lambda: db.get("\ud800")),
            (ValueError, "8,388,609 bytes", lambda: db.put("k", bytes((8 << 20) + 1))),
            (ValueError, "8,388,609 bytes", lambda: db.register("k", bytes((8 << 20) + 1))),
            (ValueError, "JSON", lambda: db.put("k", Json(float("nan")))),
            (ValueError, "time zone", lambda: db.put("k", "v", expires_at=datetime(2030, 1, 1))),
            (ValueError, "ttl must be from 1 ", lambda: db.lock("l", ttl=0.5)),
            (ValueError, "printable ASCII", lambda: db.put("k", "v", content_type="a\r\nb: c")),
            (ValueError, "all=True", lambda: db.delete_range("")),
            (ValueError, "end is empty", lambda: db.delete_range("a", end="")),
            (ValueError, "without TLS", lambda: Client(proxy.url, ca="ca.pem")),
            (ValueError, "one word", lambda: Client(proxy.url, token="two words")),
        ]:
            with self.subTest(words), self.assertRaisesRegex(kind, words):
                call()
        self.assertEqual(proxy.requests, [])

    def test_expiry_and_stale_reads(self):
        end = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
        self.db.put("python/expiring", "v", expires_at=end)
        self.db.create("python/expiring/created", "v", expires_at=end)
        self.db.update("python/expiring/updated", "v", version=0, expires_at=end)
        for entry in self.db.stale(max_age=0).get("python/expiring"), *self.db.list("python/expiring"):
            self.assertEqual((entry.text, round((entry.expires_at - end) / timedelta(minutes=10))), ("v", 0))
        with self.assertRaises(TimeoutError):
            self.db.wait_for("python/never", timeout=0.1)

    def test_a_forked_child_has_connections_of_its_own_and_no_lease(self):
        mirror = self.enterContext(self.db.mirror("python/fork/"))
        held = self.enterContext(self.db.lock("python/fork", ttl=60))
        child = os.fork()
        if not child:
            try:
                sums = [self.db.add("python/fork/child") for _ in range(50)]
                eventually("the mirror follows", lambda: mirror.get("python/fork/child", mirror) is not mirror)
                was_lost = held.lost
                self.db.close()
                os._exit(0 if was_lost and sums == list(range(1, 51)) else 1)
            finally:
                os._exit(2)
        self.assertEqual([self.db.add("python/fork/parent") for _ in range(50)], list(range(1, 51)))
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        held.txn(ops.put("python/fork/last", "v"))
        eventually("the parent's mirror follows", lambda: "python/fork/last" in mirror)

    def test_closing_ends_all_that_waits(self):
        with Client(self.cluster.urls, timeout=60) as db:
            db.register("python/closed", "v", ttl=600)
            db.lock("python/closed", ttl=600)
            mirror = db.mirror("x")
            mirror.wait_ready()
            waits = [threading.Thread(target=list, args=(items,)) for items in (db.watch("x"), mirror.changes())]
            for thread in waits:
                thread.start()
        eventually("the iterations end", lambda: not any(thread.is_alive() for thread in waits))
        eventually("all is released", lambda: not self.db.get("python/closed") and not self.db.holder("python/closed"))
        self.assertRaisesRegex(quoring.QuoringError, "closed", db.get, "k")
        self.assertRaisesRegex(quoring.QuoringError, "closed", db.mirror, "x")

    def test_closing_leaves_a_lock_to_the_block_that_uses_it(self):
        async def run():
            db = AsyncClient(self.cluster.urls, timeout=60)
            await (await asyncio.create_task(db.lock("python/task"))).release()
            with self.assertRaises(quoring.LockLost):
                async with db.lock("python/in-use", ttl=600) as held:
                    await db.close()
                    self.assertEqual(self.db.holder("python/in-use").token, held.token)

        asyncio.run(run())

    def test_a_refusal_is_not_hidden_by_a_function_that_hangs_nor_remembered_after_a_success(self):
        class Refusing(Proxy):
            refusals = 0

            def forward(self, request, client):
                if self.refusals <= 0:
                    return super().forward(request, client)
                self.refusals -= 1
                headers = {"Content-Type": "application/problem+json", "Quoring-Request-Id": "0"}
                problem = {"type": "urn:quoring:problem:unauthorized", "status": 401, "outcome": "none"}
                return self.answer(client, 401, headers, json.dumps(problem).encode())

        calls, returns = itertools.count(), threading.Event()
        self.addCleanup(returns.set)

        def secret():
            if next(calls):
                returns.wait()
            return "secret"

        proxy = self.proxy(Refusing)
        db = self.enterContext(Client(proxy.url, token=secret, timeout=60))
        db.get("k")
        proxy.refusals = math.inf
        self.assertRaises(quoring.Unauthorized, db.get, "k")
        for refusals in (0, 1):
            proxy.refusals = refusals
            self.assertIsNone(db.get("python/absent"))
        self.assertLessEqual(next(calls), 4)

    def test_many_threads_follow_rotations_at_once(self):
        secrets = itertools.count()
        token = Token(lambda: f"secret-{next(secrets)}", None)

        def follow(_):
            return all(token.may_be_renewed(token.header, True) for _ in range(50))

        with ThreadPoolExecutor(32) as pool:
            self.assertTrue(all(pool.map(follow, range(32))))

    def test_a_cancelled_wait_leaves_the_queue(self):
        async def contend():
            async with AsyncClient(self.cluster.urls, timeout=60) as db, db.lock("python/queue", ttl=600):
                waiting = asyncio.ensure_future(db.lock("python/queue", ttl=600))
                while not (await db.holder("python/queue")).waiting:
                    pass
                waiting.cancel()
                await asyncio.wait([waiting])
                async with asyncio.timeout(60):
                    while (await db.holder("python/queue")).waiting:
                        pass
                await db.put("python/large", bytes(3 << 20))
                self.assertEqual((await db.get("python/large")).value, bytes(3 << 20))

        asyncio.run(contend())

    def test_a_write_stays_in_doubt_until_a_shard_decides(self):
        class Swallowing(Proxy):
            mode = "swallow"

            def forward(self, request, client):
                if self.mode == "pass" or request.method == "GET":
                    return super().forward(request, client)
                if self.mode == "refuse":
                    problem = b'{"type": "urn:quoring:problem:unavailable", "outcome": "none"}'
                    return self.answer(client, 503, {"Retry-After": "600"}, problem)
                with self.send(request) as response:
                    if self.mode == "garble":
                        return self.answer(client, 200, {"Quoring-Request-Id": "1"}, response.read())
                self.on_swallow()

        proxy = self.proxy(Swallowing)
        closing, db = Client(proxy.url), self.enterContext(Client(proxy.url))
        proxy.on_swallow = closing.close
        self.assertRaises(quoring.OutcomeUnknown, closing.add, "python/doubt")
        proxy.on_swallow = lambda: setattr(proxy, "mode", "refuse")
        with self.assertRaises(quoring.OutcomeUnknown) as raised:
            db.add("python/doubt")
        key = raised.exception.idempotency_key
        self.assertRaises(quoring.OutcomeUnknown, db.add, "python/doubt", idempotency_key=key)
        self.assertRaises(quoring.Unavailable, db.add, "python/doubt")
        proxy.mode = "pass"
        self.assertEqual(db.add("python/doubt", idempotency_key=key), 2)
        proxy.mode = "garble"
        self.assertRaises(quoring.OutcomeUnknown, db.add, "python/doubt")

    def test_any_position_of_a_watch_loses_nothing(self):
        keys = {f"python/position/{number}" for number in range(30)}
        with self.db.watch("python/position/") as watch:
            self.assertIsNotNone(watch.position)
            self.db.txn(*(ops.put(key, "v") for key in keys))
            keys.remove(next(event.key for event in watch if event.key))
        with self.db.watch("python/position/", after=watch.position) as resumed:
            while (event := next(resumed)).kind != "synced":
                keys.discard(event.key)
        self.assertEqual(keys, set())

    def test_impatient_callers_leave_a_frozen_node(self):
        async def until_answered(call):
            async with asyncio.timeout(60):
                while True:
                    try:
                        return await asyncio.wait_for(call(), 0.3)
                    except TimeoutError:
                        pass

        async def poll():
            async with AsyncClient(self.cluster.urls) as db, AsyncClient(self.cluster.urls) as watcher:
                watch = watcher.watch("python/impatient")
                await anext(watch)
                self.cluster.nodes[0].signal(signal.SIGSTOP)
                await until_answered(lambda: db.put("python/impatient", "v"))
                while (await until_answered(lambda: anext(watch))).kind != "put":
                    pass

        asyncio.run(poll())

    def test_a_leader_may_step_down_and_a_client_outlives_its_loop(self):
        async def step_down(held):
            await held.release()
            await asyncio.sleep(0)
            return "done"

        db = AsyncClient(self.cluster.urls, timeout=60)
        self.assertEqual(asyncio.run(asyncio.wait_for(db.campaign("python/step", step_down), 60)), "done")

        async def add():
            async with db:
                return await db.add("python/loops")

        with self.assertWarns(ResourceWarning):
            self.assertEqual(asyncio.run(add()), 1)
            gc.collect()

    def test_a_leader_that_steps_down_may_fail(self):
        def lead(held):
            held.release()
            raise quoring.Forbidden("the work has failed")

        self.assertRaisesRegex(quoring.Forbidden, "has failed", self.db.campaign, "python/fails", lead)
