"""Which functions of the Python client wait for each other."""

import asyncio
import itertools

from harness import ClientsTest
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
