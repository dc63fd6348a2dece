"""Which functions of the Python client wait for each other."""

import asyncio
import itertools
from unittest import mock

from harness import ClientsTest
from quoring._rivalry import MAX_BACKOFF_SECONDS, Rivalry
from quoring._turns import Turn
from test_python_functions import AsyncClient


async def increment(tx, key):
    entry = await tx.get(key)
    tx.put(key, str(entry.number + 1 if entry else 1))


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

        with mock.patch("quoring._rivalry.TURN_SECONDS", 60):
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

        with mock.patch("quoring._rivalry.TURN_SECONDS", 600):
            self.play(scenario)

    def test_a_young_call_that_is_cancelled_lets_no_further_one_pass(self):
        async def scenario(db):
            first, old, young, late = (Turn(db._connection.lines) for _ in range(4))
            self.assertEqual([turn.ask(["a"], 600) for turn in (young, old, late)], [True, False, False])
            young.end(is_served=False)
            self.assertEqual([turn.ask(["a"], 600) for turn in (late, first)], [False, True])
            first.end(is_served=False)
            self.assertEqual([turn.ask(["a"], 600) for turn in (old, late)], [False, True])
            for turn in old, late:
                turn.end(is_served=True)

        with mock.patch("quoring._turns.RUSH_SECONDS", 600):
            self.play(scenario)

    def test_a_slow_run_has_a_short_backoff(self):
        async def scenario(db):
            rivalry = Rivalry(db._connection.lines, 600, is_patient=True)
            rivalry.began -= 1000 * MAX_BACKOFF_SECONDS
            self.assertLessEqual(max(rivalry._back_off() for _ in range(40)), 2 * MAX_BACKOFF_SECONDS)

        self.play(scenario)

    def test_a_function_that_keeps_losing_lets_others_pass(self):
        async def scenario(db):
            async def doomed(tx):
                await increment(tx, "doomed/n")
                await tx.get("doomed/price")
                await db.add("doomed/price")

            loser = asyncio.create_task(db.transact(doomed))
            for _ in range(20):
                await db.transact(lambda tx: increment(tx, "doomed/n"))
            self.assertTrue(loser.cancel())
            await asyncio.wait([loser])

        self.play(scenario)

    def test_readers_of_a_changing_key_form_no_line(self):
        async def scenario(db):
            async def read(tx):
                self.assertEqual(db._connection.lines.by_key, {})
                tx.put("shared/own", str(await tx.get("shared/config")))
                if next(runs) < 4:
                    await db.add("shared/config")

            runs = itertools.count()
            await db.transact(read)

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
