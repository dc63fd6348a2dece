"""What only Python's transactions have, and the recipes of the manual that use them."""

import asyncio
import contextlib
import random
import subprocess
import sys
import tempfile
import threading
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from drivers import ROOT, environment
from harness import ClientsTest, code_of
from nodes import dying_with_caller
from proxy import Proxy

sys.path.insert(0, str(ROOT / "clients/python/src"))

from quoring import AsyncClient, Client, Conflict, LeaseLost, Refused, ops, testing  # noqa: E402

CALLERS = list("abcdefghijklmnop")
RECIPES = code_of("docs/guide/recipes.md", "python")
recipes = types.ModuleType("recipes")
exec(RECIPES, vars(recipes))


class WithClient(ClientsTest):
    def setUp(self):
        super().setUp()
        self.db = self.enterContext(Client(self.cluster.urls, timeout=60))


class PythonFunctions(WithClient):
    def test_ranges_in_a_plain_transaction(self):
        proxy = self.proxy(Proxy)
        db = self.enterContext(Client(proxy.url, timeout=60))
        empty = ops.if_empty(table="ranged")
        db.txn(empty, *(ops.put(("ranged", row, "c"), row) for row in "abc"), idempotency_key="ranged")
        (found,) = db.txn(ops.if_not_empty(table="ranged"), ops.list(table="ranged", end="c", reverse=True, limit=1))
        self.assertEqual(([row.columns["c"].text for row in found.rows], found.more), (["b"], True))
        self.assertEqual({request.headers["prefer"] for request in proxy.requests}, {"handling=strict"})
        self.assertNotIn("idempotency-key", proxy.requests[-1].headers)
        unchanged = ops.if_digest("", found.digest, table="ranged", end="c")
        db.txn(unchanged, ops.delete(("ranged", "b", "c")))
        for condition in empty, unchanged:
            with self.assertRaises(Conflict) as raised:
                db.txn(condition)
            self.assertIs(raised.exception.failed, condition)
        (names,) = db.txn(ops.list(table="ranged", values=False))
        self.assertEqual([row.name for row in names.rows], ["a", "c"])

    def test_names_without_values(self):
        def change(tx):
            tx.delete("bare/a")
            tx.add("bare/b")
            tx.add("bare/d", ttl=60)
            names = tx.keys("bare/")
            tx.put("bare/d", tx.get("bare/d").text * 2)
            return names, tx.keys("bare/", limit=1), tx.get("bare/b").text, [it.text for it in tx.list("bare/")]

        self.db.batch(*(ops.put(f"bare/{name}", "7") for name in "abc"))
        self.assertEqual(self.db.transact(change), (["bare/b", "bare/c", "bare/d"], ["bare/b"], "8", ["8", "7", "11"]))
        self.db.transact(lambda tx: [tx.add(f"bare/{name}", ttl=60) for name in "ce"])
        self.assertEqual([bool(it.expires_at) for it in self.db.list("bare/")], [False, False, True, True])

    def test_a_plain_list_ends_at_its_limit(self):
        names = [f"limited/{number:04}" for number in range(1100)]
        self.db.batch(*(ops.put(name, "") for name in [*names, "limited/-/a"]))
        self.assertEqual([it.key for it in self.db.list("limited/", delimiter="/", limit=1050)], names[:1050])
        self.assertEqual(list(self.db.keys("limited/", delimiter="/", limit=2)), ["limited/-/", names[0]])
        self.assertEqual([it.name for it in self.db.rows("kv", "limited/", reverse=True, limit=1)], names[-1:])
        self.assertRaises(ValueError, list, self.db.keys(limit=0))

    def test_a_function_sees_what_its_commit_leaves(self):
        draw = random.Random(1)

        def shown(rows):
            cells = [(column, entry) for row in rows for column, entry in row.columns.items()]
            return [(e.key, column, e.value, e.content_type, bool(e.expires_at)) for column, e in cells]

        def change(tx, limit, reverse):
            calls = [tx.get, tx.delete, tx.delete, tx.add, lambda key: tx.append(key, "0")]
            calls += [lambda key: tx.put(key, b"7", ttl=draw.choice([None, 3600]))] * 2
            calls += [lambda key: tx.touch(key, draw.choice([None, 3600]))]
            for _ in range(12):
                draw.choice(calls)(("foreseen", draw.choice("abc"), draw.choice("xy")))
            return tx.rows("foreseen", limit=limit, reverse=reverse)

        for limit, reverse in [(None, False), (1, False), (2, True)] * 6:
            seen = self.db.transact(lambda tx, limit=limit, reverse=reverse: change(tx, limit, reverse))
            self.assertEqual(shown(seen), shown(list(self.db.rows("foreseen", reverse=reverse))[:limit]))

    def test_a_put_keeps_the_latest_ttl(self):
        def change(tx):
            tx.get_many("ttl/dropped", "ttl/deleted", "ttl/touched", ("kv", "ttl/aliased", "value"))
            self.db.touch("ttl/aliased", 3600)
            tx.put("ttl/dropped", "", keep=False)
            tx.delete("ttl/deleted")
            tx.touch("ttl/touched", None)
            tx.put("ttl/new", "", ttl=3600)
            for entry in [*stored, "ttl/aliased", "ttl/new"]:
                tx.put(entry, "changed")

        stored = ["ttl/dropped", "ttl/deleted", "ttl/touched"]
        self.db.txn(ops.put("ttl/aliased", ""), *(ops.put(key, "", ttl=3600) for key in stored))
        self.db.transact(change)
        self.assertEqual([entry.key for entry in self.db.list("ttl/") if entry.expires_at], ["ttl/aliased", "ttl/new"])

    def test_a_refusal_counts_only_after_true_reads(self):
        def withdraw(tx):
            price = tx.get("refusal/price").number
            if price == 9:
                self.db.txn(ops.put("refusal/price", "1"), ops.put("refusal/count", "1"))
            tx.add("refusal/money", -price * tx.get("refusal/count").number, min=-1)

        self.db.put("refusal/price", "9")
        self.db.transact(withdraw)
        self.assertRaises(Refused, self.db.transact, withdraw)
        self.assertRaises(Refused, self.db.transact, lambda tx: (withdraw(tx), tx.get("refusal/money")))
        self.assertEqual(self.db.get("refusal/money").number, -1)

    def test_a_swallowed_failure_of_a_read_commits_nothing(self):
        def swallow(tx):
            tx.put("swallowed", "")
            tx.get("swallowed/first")
            with contextlib.suppress(ValueError):
                tx.get_many(*(("swallowed", "row", str(number)) for number in range(1000)))

        self.assertRaisesRegex(ValueError, "may read 1,000 keys", self.db.transact, swallow)
        self.assertIsNone(self.db.get("swallowed"))

    def test_an_own_conflict_is_no_reason_to_run_again(self):
        runs = []
        self.assertRaises(Conflict, self.db.transact, lambda tx: (runs.append(tx), self.db.txn(ops.if_exists("no"))))
        (tx,) = runs
        for call in tx.get, tx.list, tx.delete, lambda key: tx.put(key, ""):
            self.assertRaisesRegex(RuntimeError, "has ended", call, "k")

    def test_tasks_and_cancellation(self):
        async def main():
            async def read(tx):
                if not await tx.get("tasks/a"):
                    await db.put("tasks/a", "1")
                async with asyncio.TaskGroup() as group:
                    found, absent = group.create_task(tx.list("tasks/")), group.create_task(tx.get("tasks/b"))
                return len(found.result()), absent.result()

            async def cancelled(tx):
                tx.delete("tasks/a")
                asyncio.current_task().cancel()
                await tx.get("tasks/b")

            async with AsyncClient(self.cluster.urls, timeout=60) as db:
                self.assertEqual(await db.session().transact(read), (1, None))
                await db.transact(cancelled)

        self.assertRaises(asyncio.CancelledError, asyncio.run, main())
        self.assertEqual(self.db.get("tasks/a").text, "1")

    def test_a_task_that_is_not_awaited_commits_no_part(self):
        async def main(has_begun):
            async def credit(tx):
                await tx.get("partly/b")
                tx.put("partly/b", "")

            async def transfer(tx):
                tx.put("partly/a", "")
                tasks.append(asyncio.create_task(credit(tx)))
                if has_begun:
                    await asyncio.sleep(0)

            tasks = []
            async with AsyncClient(self.cluster.urls, timeout=60) as db:
                with self.assertRaisesRegex(RuntimeError, "await all"):
                    await db.transact(transfer)
                await asyncio.gather(*tasks, return_exceptions=True)

        for has_begun in False, True:
            asyncio.run(main(has_begun))
        self.assertEqual(self.db.count("partly/"), 0)

    def test_a_generator_is_refused(self):
        def lazy(tx):
            yield tx.put("lazy", "")

        self.assertRaisesRegex(TypeError, "generator", self.db.transact, lazy)
        self.assertEqual(list(self.db.transact(lambda tx: (entry.key for entry in tx.list("lazy")))), [])

    def test_stop_iteration_reaches_the_caller(self):
        self.assertRaises(StopIteration, self.db.transact, lambda tx: next(iter(tx.list("nothing/"))))

    def test_a_longer_list_replaces_the_condition_of_a_shorter_one(self):
        def pop(tx):
            for reverse in False, False, True, True:
                tx.delete(tx.list("pop/", limit=1, reverse=reverse)[0].key)

        proxy = self.proxy(Proxy)
        self.db.txn(*(ops.put(f"pop/{name}", "") for name in "abcde"))
        self.enterContext(Client(proxy.url, timeout=60)).transact(pop)
        self.assertEqual(proxy.requests[-1].body.count(b'"digest"'), 2)
        self.assertEqual([entry.key for entry in self.db.list("pop/")], ["pop/c"])

    def test_a_node_that_cannot_start_says_why(self):
        binary = Path(self.enterContext(tempfile.TemporaryDirectory()), "quoring")
        self.assertRaisesRegex(FileNotFoundError, "PATH", self.enterContext, testing.node(binary))
        binary.write_text("#!/bin/sh\necho no memory >&2")
        binary.chmod(0o755)
        self.assertRaisesRegex(RuntimeError, "no memory", self.enterContext, testing.node(binary))


class Recipes(WithClient):
    def kill_after_a_line(self, code):
        """Runs code with the recipes in a process, and kills it when it calls `hang`. Returns the argument."""
        program = f"{RECIPES}\ndef hang(text):\n  print(text, flush=True)\n  time.sleep(600)\ndb = Client()\n{code}"
        command, variables = dying_with_caller([sys.executable, "-c", program]), {"QUORING_SERVER": self.node.url}
        with subprocess.Popen(command, env=environment(**variables), stdout=subprocess.PIPE, text=True) as process:
            try:
                return process.stdout.readline().strip()
            finally:
                process.kill()

    def at_once(self, act, arguments):
        # If a call hangs, closing the client ends it.
        pool = ThreadPoolExecutor(len(arguments))
        self.addCleanup(pool.shutdown, wait=False)
        return list(pool.map(act, arguments, timeout=120))

    def pages(self, folder):
        pages, after = [], None
        while not pages or after:
            page, after = recipes.newest(self.db, folder, after)
            pages.append(page)
        return pages

    def test_chat(self):
        numbers = self.at_once(lambda user: [recipes.post(self.db, "a", user, text) for text in "123"], CALLERS)
        recipes.post(self.db, "a/b", "ann", "elsewhere")
        self.assertEqual(sorted(sum(numbers, [])), [*range(1, 49)])
        folder = recipes.folder_of("rooms", "a")
        pages = self.pages(folder)
        self.assertEqual([len(page) for page in pages], [20, 20, 8])
        self.assertEqual([int(it.key.removeprefix(folder)) for it in sum(pages, [])], [*range(48, 0, -1)])
        recipes.post(self.db, "a", "ann", "late")
        self.assertEqual(recipes.newest(self.db, folder, pages[0][-1].key)[0], pages[1])
        self.assertEqual(recipes.newest(self.db, folder, "zzz")[0][0].json(), {"user": "ann", "text": "late"})

    def test_url_shortener(self):
        codes = [recipes.shorten(self.db, "ann", f"https://example.com/{number}") for number in range(21)]
        folder, code = recipes.folder_of("links", "ann"), codes[0]
        self.assertEqual([[it.text for it in page] for page in self.pages(folder)], [codes[:0:-1], [code]])
        with mock.patch("secrets.token_urlsafe", side_effect=[code, "free"]):
            self.assertEqual(recipes.shorten(self.db, "bob", "https://example.org"), "free")
        self.assertEqual({*self.at_once(lambda _: recipes.follow(self.db, code), CALLERS)}, {"https://example.com/0"})
        self.assertEqual(self.db.row("links", code)["hits"].number, len(CALLERS))
        self.assertEqual([recipes.unlink(self.db, user, code) for user in ("bob", "ann", "ann")], [False, True, False])
        self.assertEqual((recipes.follow(self.db, code), self.db.row("links", code)), (None, None))
        self.assertEqual([len(page) for page in self.pages(folder)], [20])

    def test_unique_index(self):
        def claim(user):
            recipes.set_email(self.db, user, f"{user}@old")
            with contextlib.suppress(recipes.Taken):
                recipes.set_email(self.db, user, "wanted")
                return user

        (winner,) = filter(None, self.at_once(claim, CALLERS))
        recipes.set_email(self.db, winner, "wanted")
        emails = {user: "wanted" if user == winner else f"{user}@old" for user in CALLERS}
        self.assertEqual({user: self.db.get(f"users/{user}/email").text for user in emails}, emails)
        index = {entry.key: entry.text for entry in self.db.list("emails/")}
        self.assertEqual(index, {f"emails/{email}": user for user, email in emails.items()})

    def test_semaphore(self):
        self.assertEqual(self.kill_after_a_line("with semaphore(db, 's', 2, ttl=3): hang('inside')"), "inside")
        # Two can meet only once the dead holder's permit is free.
        pair = threading.Barrier(2, timeout=60)

        def hold(_):
            with recipes.semaphore(self.db, "s", 2, ttl=60) as lease:
                pair.wait()
                (permits,) = self.db.txn(ops.if_lease(lease), ops.list("permits/s/"))
                pair.wait()
            return len(permits.entries)

        self.assertEqual(self.at_once(hold, CALLERS), [2] * len(CALLERS))

    def test_semaphores_with_nested_names_share_no_permits(self):
        with recipes.semaphore(self.db, "outer/inner", 1, ttl=60):
            self.assertEqual(self.db.count("permits/outer/"), 0)

    def test_job_queue(self):
        def pause_too_long(_):
            (claim,) = self.db.list("claims/")
            self.db.revoke_lease(claim.lease)
            self.db.wait_for(claim.key, claim.version, timeout=60)

        for job in CALLERS:
            recipes.submit(self.db, job)
        self.assertRaises(LeaseLost, recipes.work, self.db, pause_too_long)
        self.assertEqual(self.kill_after_a_line("work(db, hang, ttl=3)"), "a")
        handled = []
        self.at_once(lambda _: recipes.work(self.db, handled.append, ttl=60), CALLERS)
        self.assertEqual((sorted(handled), self.db.count("todo/"), self.db.count("claims/")), (CALLERS, 0, 0))
