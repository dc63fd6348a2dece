"""The Python client inside its host program: forks, event loops, signals, ordinary idioms, and the exit."""

import asyncio
import contextvars
import enum
import gc
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from unittest import mock

from drivers import ROOT, environment
from harness import ClientsTest
from nodes import eventually
from proxy import Proxy

sys.path.insert(0, str(ROOT / "clients/python/src"))

import quoring  # noqa: E402
from quoring import AsyncClient, Client, ops  # noqa: E402


class HostTest(ClientsTest):
    def setUp(self):
        super().setUp()
        self.db = self.enterContext(Client(self.cluster.urls, timeout=60))
        self.own = f"hosts/{self._testMethodName[5:]}"

    def program(self, code):
        """Runs a program that has `URL` and `OWN`, and returns the words that it prints."""
        head = "import asyncio, atexit, ctypes, gc, os, sys, quoring\n"
        head += f"URL, OWN = 'localhost:{self.node.port}', {self.own!r}\n"
        command = [sys.executable, "-c", head + textwrap.dedent(code)]
        ended = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=90)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended.stdout.split()

    def in_loop(self, work, servers=None, **options):
        async def run():
            async with asyncio.timeout(60), AsyncClient(servers or self.cluster.urls, timeout=60, **options) as db:
                return await work(db)

        return asyncio.run(run())

    def signal_when(self, check, handler):
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler))

        def send():
            eventually("the signal is due", check)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

        threading.Thread(target=send, daemon=True).start()


class Copies(HostTest):
    def test_a_fork_in_c_shares_nothing(self):
        printed = self.program("""
            # No thread may ask for the interpreter's lock during such a fork.
            sys.setswitchinterval(60)
            db = quoring.Client(URL)
            db.put(OWN, "old")
            mirror, held, entry = db.mirror(OWN), db.lock(OWN, ttl=60), db.register("r" + OWN, "v", ttl=60)
            mirror.wait_ready()
            held.wait_lost(0.3)
            read, write = os.pipe()
            if not ctypes.PyDLL(None).fork():
                os.read(read, 1)
                print(held.lost, entry.registered, mirror[OWN].text, flush=True)
                db.close()
                os._exit(0)
            db.put(OWN, "new")
            os.write(write, b"!")
            os.wait()
            held.txn(quoring.ops.if_exists("r" + OWN), quoring.ops.put(OWN, "last"))
        """)
        self.assertEqual(printed, ["True", "False", "new"])

    def test_plain_calls_leave_no_thread_in_the_master_of_uwsgi(self):
        printed = self.program("""
            import threading, types
            sys.modules["uwsgi"] = host = types.SimpleNamespace(mule_id=int, i_am_the_spooler=bool)
            db = quoring.Client(URL.replace("localhost", "127.0.0.1"))
            for worker in 0, 1:
                host.worker_id = lambda: worker
                db.get(OWN)
                print(threading.active_count())
        """)
        self.assertEqual(printed, ["1", "2"])

    def test_a_child_leaves_its_parents_event_loop_alone(self):
        printed = self.program("""
            db, loop = quoring.AsyncClient(URL), asyncio.new_event_loop()
            held = loop.run_until_complete(db.lock(OWN, ttl=60))
            async def in_child():
                async with db:
                    print(await db.add(OWN), held.lost)
            if not os.fork():
                asyncio.run(in_child())
                sys.exit()
            os.wait()
            print(loop.run_until_complete(held.txn(quoring.ops.add(OWN)))[0].number)
        """)
        self.assertEqual(printed, ["1", "True", "2"])

    def test_all_goes_on_in_the_next_event_loop(self):
        self.enterContext(warnings.catch_warnings(action="ignore", category=ResourceWarning))
        self.enterContext(self.assertLogs("asyncio"))
        self.addCleanup(gc.collect)
        db = AsyncClient(self.cluster.urls, timeout=60)

        async def first():
            await db.register(self.own, "v", ttl=60)
            await (mirror := db.mirror(self.own)).wait_ready()
            await anext(watch := db.watch(self.own))
            return mirror, watch, await db.lock(self.own, ttl=60)

        mirror, watch, held = asyncio.run(first())
        self.db.delete(self.own)
        self.db.put(f"{self.own}/new", "v")
        self.db.break_lock(self.own, held.token)
        self.assertRaises(quoring.Unavailable, len, mirror)

        async def second():
            async with asyncio.timeout(30), db, mirror:
                self.assertIn(f"{self.own}/new", mirror)
                await db.wait_for(self.own)
                await held.wait_lost()
                while (await anext(watch)).kind != "delete":
                    pass

        asyncio.run(second())

    def test_calls_work_at_the_exit(self):
        printed = self.program("""
            async def add():
                async with quoring.AsyncClient(URL) as db:
                    return await db.add(OWN)
            class Last:
                db, own = quoring.Client(URL), OWN
                def __del__(self):
                    with self.db.lock(self.own):
                        print(self.db.add(self.own))
            last = Last()
            atexit.register(lambda: print(asyncio.run(add())))
        """)
        self.assertEqual(printed, ["1", "2"])


class Idioms(HostTest):
    def test_each_block_of_a_shared_lock_holds_it(self):
        lock = self.db.lock(self.own, ttl=60)

        def enter(_):
            with lock:
                self.assertEqual(self.db.holder(self.own).token, lock.token)
                self.assertRaisesRegex(RuntimeError, "already holds", lock.__enter__)
                self.assertRaisesRegex(RuntimeError, "already holds", self.db.lock, self.own)
                return lock.token

        with ThreadPoolExecutor(3) as pool:
            self.assertEqual(len(set(pool.map(enter, range(4)))), 4)

        async def share(db):
            async def enter(lock):
                async with lock as held:
                    await held.txn(ops.add(self.own))
                    return held.token

            return await asyncio.gather(*map(enter, [await db.lock(self.own), db.lock(self.own)] * 2))

        self.assertEqual(len(set(self.in_loop(share))), 4)

    def test_a_stray_release_does_not_free_the_block_of_another_thread(self):
        lock = self.db.lock(self.own, ttl=60)
        lock.release()
        with lock, ThreadPoolExecutor(1) as pool:
            self.assertRaisesRegex(RuntimeError, "another thread", pool.submit(lock.release).result)
            lock.txn(ops.add(self.own))

    def test_a_job_of_a_pool_waits_for_the_lock_of_an_earlier_job(self):
        executor, pool = self.enterContext(ThreadPoolExecutor(1)), self.enterContext(ThreadPool(1))

        def enter():
            return self.db.lock(self.own, ttl=60).__enter__()

        for begin in (
            lambda: executor.submit(enter).result,
            lambda: pool.apply_async(contextvars.copy_context().run, [enter]).get,
        ):
            first, second = begin(), begin()
            held = first(60)
            eventually("the second job waits", lambda: self.db.holder(self.own).waiting)
            held.__exit__(None)
            second(60).__exit__(None)

    def test_an_object_ends_with_its_last_block(self):
        db = self.db
        for shared in db.lease(), db.register(self.own, "v"), db.mirror(self.own), db.watch(self.own):
            with shared:
                for _ in range(2):
                    with shared:
                        pass
            self.assertRaisesRegex(quoring.QuoringError, "make a new one", shared.__enter__)

    def test_subclasses_count_as_their_values(self):
        class Odd(bytes):
            def __bytes__(self):
                return b"other"

        db, name = self.db, enum.Enum("Name", {"OWN": self.own}, type=str).OWN
        version = enum.Enum("Version", {"NONE": 0}, type=int).NONE
        db.put(name, Odd(b"v"), version=version, idempotency_key=name)
        with db.lock(name), db.mirror(name) as mirror:
            self.assertEqual((mirror[name].text, db.holder(self.own).name), ("v", self.own))
        self.assertEqual(list(db.keys(start=name, end=f"{self.own}!")), [self.own])

    def test_a_campaign_goes_on_after_any_loss_and_after_nothing_else(self):
        terms = []

        def lead(held):
            terms.append(held.lease)
            if len(terms) > 1:
                raise ExceptionGroup("work", [quoring.Unavailable("down"), KeyError("bug")])
            self.db.revoke_lease(held.lease)
            raise ExceptionGroup("work", [ExceptionGroup("part", [quoring.LeaseLost("ended")])])

        with self.assertLogs("quoring"), self.assertRaises(ExceptionGroup):
            self.db.campaign(self.own, lead)
        self.assertEqual(len(terms), 2)
        with self.assertRaises(quoring.LeaseLost):
            self.db.campaign(self.own, lambda _: self.db.put(self.own, "v", lease=terms[0]))

    def test_a_signal_stops_a_campaign_and_frees_its_lock(self):
        db, stop, leads = Client(self.cluster.urls), threading.Event(), threading.Event()

        def lead(held):
            leads.set()
            held.wait_lost()
            leads.clear()

        with self.db.lock(self.own):
            self.signal_when(lambda: self.db.holder(self.own).waiting, lambda *_: stop.set())
            self.assertIsNone(db.campaign(self.own, self.fail, ttl=600, stop=stop))
        stop.clear()
        self.signal_when(leads.is_set, lambda *_: stop.set())
        self.assertIsNone(db.campaign(self.own, lead, ttl=600, stop=stop))
        self.signal_when(leads.is_set, lambda *_: db.close())
        self.assertRaisesRegex(quoring.QuoringError, "closed", db.campaign, self.own, lead, ttl=600)
        eventually("the lock is free", lambda: not self.db.holder(self.own))

    def test_the_error_of_a_signals_handler_ends_a_wait(self):
        self.enterContext(self.db.lock(self.own))
        for error in TimeoutError("timed out"), ConnectionResetError():

            def handler(*_, error=error):
                raise error

            self.signal_when(lambda: self.db.holder(self.own).waiting, handler)
            with self.assertRaises(OSError) as raised:
                self.db.lock(self.own, wait=30)
            self.assertIs(raised.exception, error)
            eventually("the queue is empty", lambda: not self.db.holder(self.own).waiting)


class Bounds(HostTest):
    def test_calls_waits_and_renewals_do_not_starve_each_other(self):
        renewed, ports = threading.Event(), set()

        class Holding(Proxy):
            def forward(self, request, client):
                ports.add(client.client_address)
                if request.method == "PATCH":
                    renewed.set()
                elif request.method == "PUT":
                    renewed.wait(60)
                return super().forward(request, client)

        async def crowd(db):
            waits = [asyncio.create_task(db.wait_for(f"{self.own}/wait/{number}")) for number in range(4)]
            await db.lease(1)
            await asyncio.gather(*(db.put(self.own, "v") for _ in range(40)))
            while waits:
                await db.put(f"{self.own}/wait/{len(waits) - 1}", "v")
                await waits.pop()

        self.in_loop(crowd, self.proxy(Holding).url, max_connections=3)
        self.assertLess(len(ports), 20)

    def test_a_silent_resolver_does_not_hold_a_call(self):
        resolve, ends, returned = socket.getaddrinfo, threading.Event(), []
        self.addCleanup(ends.set)

        def silent(host, *rest, **options):
            if host == "localhost":
                returned.append(ends.wait(30))
            return resolve(host, *rest, **options)

        with mock.patch("socket.getaddrinfo", silent), Client(f"localhost:{self.node.port}", timeout=0.2) as db:
            self.assertRaisesRegex(quoring.Unavailable, "lookup", db.put, self.own, "v")
        self.assertEqual(returned, [])

    def test_an_answer_that_trickles_does_not_hold_a_call(self):
        class Trickling(Proxy):
            def forward(self, request, client):
                for byte in b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n" + bytes(500):
                    client.wfile.write(bytes([byte]))
                    time.sleep(0.01)

        with Client(self.proxy(Trickling).url, timeout=0.2) as db:
            self.assertRaisesRegex(quoring.Unavailable, "timed out", db.get, self.own)

    def test_closing_revokes_leases_side_by_side(self):
        together = threading.Barrier(3)

        class Gathering(Proxy):
            def forward(self, request, client):
                if request.method == "DELETE":
                    together.wait(20)
                return super().forward(request, client)

        with Client(self.proxy(Gathering).url, timeout=60) as db:
            leases = [db.lease(600).id for _ in range(3)]
        self.assertEqual([self.db.lease_info(lease) for lease in leases], [None] * 3)
