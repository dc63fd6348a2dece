"""Which functions of the Python client wait for each other."""

import asyncio
import itertools
from unittest import mock

from harness import ClientsTest
from quoring._calls import Call
from quoring._rivalry import MAX_BACKOFF_SECONDS, Rivalry
from quoring._turns import Turn
from test_python_functions import AsyncClient, Conflict, ops


async def increment(tx, key):
    entry = await tx.get(key)
    tx.put(key, str(entry.number + 1 if entry else 1))


def new_turn(db):
    return Turn(db._connection.lines, Call(600, is_patient=True))


class PythonTurns(ClientsTest):
    def play(self, scenario):
        async def main():
            async with asyncio.timeout(100), AsyncClient(self.cluster.urls, timeout=600) as db:
                await scenario(db)
                self.assertEqual(db._connection.lines.by_key, {})

        asyncio.run(main())

    def test_the_next_in_line_shares_the_read_of_a_new_call(self):
        async def scenario(db):
            async def work():
                for _ in range(20):
                    await db.transact(lambda tx: increment(tx, "workers/n"))

            with mock.patch.object(type(db), "_txn", autospec=True, side_effect=type(db)._txn) as sent:
                await asyncio.gather(*(work() for _ in range(5)))
            self.assertEqual((await db.get("workers/n")).number, 100)
            self.assertLess(sent.call_count, 270)

        with mock.patch("quoring._turns.TURN_SECONDS", 60), mock.patch("quoring._rivalry.TURN_SECONDS", 60):
            self.play(scenario)

    def test_a_read_that_is_too_old_or_has_failed_is_not_shared(self):
        async def scenario(db):
            await db.get("flights")
            flights = db._connection.lines.flights
            for is_answered in True, False:
                before, answer = flights.moment(), asyncio.Queue()
                sending = asyncio.create_task(flights.offer("read", answer.get))
                await asyncio.sleep(0)
                joined = asyncio.gather(*(flights.join("read", after, 600) for after in (before, flights.moment())))
                await asyncio.sleep(0)
                answer.put_nowait([{}]) if is_answered else sending.cancel()
                self.assertEqual(await joined, [[{}] if is_answered else None, None])

        self.play(scenario)

    def test_crossed_inner_calls_wait_for_no_standstill(self):
        async def scenario(db):
            async def call(own, other):
                async def outer(tx):
                    await increment(tx, own)
                    if next(runs) == 2:
                        inner_calls.append(await db.transact(lambda inner: increment(inner, other)))

                runs = itertools.count(1)
                await db.transact(outer)

            keys, inner_calls = ["crossed/a", "crossed/b"], []
            await asyncio.gather(*(call(*pair) for pair in [keys, keys[::-1]] * 8))
            self.assertEqual(sum([(await db.get(key)).number for key in keys]), 16 + len(inner_calls))

        with mock.patch("quoring._turns.TURN_SECONDS", 600):
            self.play(scenario)

    def test_the_youngest_goes_next_after_a_turn_without_a_result(self):
        async def scenario(db):
            turns = first, second, third, youngest = [new_turn(db) for _ in range(4)]
            self.assertEqual([turn.ask(["a"], ["a"]) for turn in turns], [True, False, False, False])
            first.end(is_served=False)
            waiting = asyncio.create_task(second.wait())
            self.assertTrue(await youngest.wait())
            await asyncio.sleep(0)
            self.assertFalse(waiting.done())
            youngest.end(is_served=True)
            self.assertEqual((await waiting, third.is_held), (True, False))
            for turn in second, third:
                turn.end(is_served=True)

        self.play(scenario)

    def test_a_call_with_two_keys_neither_blocks_nor_starves(self):
        async def scenario(db):
            turns = of_a, both, of_b, later = [new_turn(db) for _ in range(4)]
            claims = zip(turns, ["a", "ab", "b", "b"], strict=True)
            self.assertEqual([turn.ask(keys, keys) for turn, keys in claims], [True, False, True, False])
            of_a.end(is_served=True)
            of_b.end(is_served=True)
            self.assertEqual((await both.wait(), later.is_held), (True, False))
            for turn in both, later:
                turn.end(is_served=True)

        self.play(scenario)

    def test_a_call_that_passes_stops_only_the_clocks_of_younger_ones(self):
        async def scenario(db):
            turns = loser, older, quick, younger = [new_turn(db) for _ in range(4)]
            loser.has_lost, loser.call.run, older.call.run, younger.call.run = True, 1, 1, 1
            self.assertEqual([turn.ask(["a"], ["a"]) for turn in turns], [True, False, True, False])
            quick.end(is_served=True)
            self.assertEqual([turn.served_at > 0 for turn in (older, younger)], [False, True])
            for turn in loser, older, younger:
                turn.end(is_served=True)

        self.play(scenario)

    def test_only_a_writer_and_a_reader_are_rivals(self):
        async def scenario(db):
            turns = [new_turn(db) for _ in range(4)]
            claims = [(["config"], ["sum"]), (["config"], ["sum"]), ([], ["config"]), (["sum"], [])]
            may_run = [turn.ask(*claim) for turn, claim in zip(turns, claims, strict=True)]
            self.assertEqual(may_run, [True, True, False, False])
            for turn in turns:
                turn.end(is_served=True)

        self.play(scenario)

    def test_a_slow_run_has_a_short_backoff(self):
        async def scenario(db):
            rivalry = Rivalry(db._connection.lines, call := Call(600, is_patient=True))
            call.run = 1000 * MAX_BACKOFF_SECONDS
            self.assertLessEqual(max(rivalry._back_off() for _ in range(40)), 2 * MAX_BACKOFF_SECONDS)

        self.play(scenario)

    def test_every_kind_of_outside_write_is_noticed(self):
        async def scenario(db):
            cell = "slips", "a b", "c"
            slips = {
                "put": lambda: db.put("slips/a b", ""),
                "cell": lambda: db.append(cell, "x"),
                "row": lambda: db.write_row(*cell[:2], {"new": ""}),
                "deleted row": lambda: db.delete_row(*cell[:2]),
                "batch": lambda: db.batch(ops.add("slips/../n")),
                "message": lambda: db.message("SET", "slips/m", ""),
                "range": lambda: db.delete_range("slips/"),
                "task": lambda: asyncio.wait([asyncio.create_task(db.add("slips/n"))]),
            }

            async def function(tx):
                next(runs)
                await db.txn(ops.put("slips/k", ""), ops.put(cell, ""))
                await asyncio.gather(tx.list("slips/"), tx.rows("slips"))
                await slip()
                tx.put("slips-done", "")

            for name, slip in slips.items():  # noqa: B007
                runs = itertools.count()
                with self.subTest(name), self.assertRaisesRegex(Conflict, "slips.*outside"):
                    await db.transact(function)
                self.assertEqual(next(runs), 3)

        self.play(scenario)

    def test_an_outside_write_with_one_idempotency_key_spoils_one_run(self):
        async def scenario(db):
            async def function(tx):
                await increment(tx, "keyed/n")
                await db.add("keyed/n", idempotency_key="keyed")
                if next(runs) < 4:
                    self.node.must("PATCH", "/kv/keyed/n?op=add", "1")

            runs = itertools.count()
            await db.transact(function)
            self.assertEqual((await db.get("keyed/n")).number, 6)

        self.play(scenario)

    def test_overlapping_ranges_take_turns(self):
        async def scenario(db):
            async def count(tx):
                number = next(runs)
                tx.put(f"window/z{number}", str(len(await tx.keys("window/", start=f"window/{number}"))))

            runs = itertools.count()
            await asyncio.gather(*(db.transact(count) for _ in range(60)))
            self.assertLess(next(runs), 4 * 60)

        self.play(scenario)

    def test_the_values_of_listed_names_are_fetched_at_once(self):
        async def scenario(db):
            async def total(tx):
                next(runs)
                names = await tx.keys("listed/")
                for name in names:
                    await db.put(name, "1")
                return sum([(await tx.get(name)).number for name in names])

            runs = itertools.count()
            for name in "abcde":
                await db.put(f"listed/{name}", "1")
            self.assertEqual((await db.transact(total), next(runs)), (5, 2))

        self.play(scenario)
