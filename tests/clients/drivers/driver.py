"""The driver of the Python client: `driver.py blocking` or `driver.py asyncio`."""

import asyncio
import inspect
import json
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import python_loads
import quoring
from quoring import ops
from quoring._runtime import finish

IS_BLOCKING = sys.argv[1] == "blocking"


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def first(items):
    return next(items) if IS_BLOCKING else await anext(items)


async def every(items):
    return [*items] if IS_BLOCKING else [item async for item in items]


async def sleep(seconds):
    await done((time.sleep if IS_BLOCKING else asyncio.sleep)(seconds))


async def at_once(act, arguments):
    if not IS_BLOCKING:
        return await asyncio.gather(*map(act, arguments))
    with ThreadPoolExecutor(len(arguments)) as pool:
        return [*pool.map(lambda argument: finish(act(argument)), arguments)]


def named(key):
    return key if isinstance(key, str) else tuple(key)


def shown(value):
    return None if value is None else value.decode("latin-1")


def shown_values(entries):
    return [entry and shown(entry.value) for entry in entries]


def shown_columns(columns):
    return columns and {name: shown(entry.value) for name, entry in columns.items()}


class Unequal(Exception):
    pass


class Driver:
    db = None

    async def connect(self, lazily=False, **options):
        if self.db:
            await done(self.db.close())
        self.db, self.observer = None, None
        self.db = (quoring.Client if IS_BLOCKING else quoring.AsyncClient)(**options)
        self.servers = options.get("servers")
        if options.get("discover") and not lazily:
            await done(self.db.nodes())

    async def skew(self, seconds):
        time.time = lambda: time.time_ns() / 1e9 + seconds

    async def get(self, key):
        entry = await done(self.db.get(named(key)))
        return entry and {"value": shown(entry.value), "version": str(entry.version)}

    async def get_stale(self, key):
        return shown((await done(self.db.stale().get(named(key)))).value)

    async def put(self, key, value, version=None):
        return str(await done(self.db.put(named(key), value.encode("latin-1"), version=version and int(version))))

    async def delete(self, key):
        return await done(self.db.delete(named(key)))

    async def add(self, key, by, idempotency_key=None):
        return str(await done(self.db.add(named(key), int(by), idempotency_key=idempotency_key)))

    async def swap(self, key, value, version):
        (result,) = await done(self.db.txn(ops.if_version(key, int(version)), ops.put(key, value.encode("latin-1"))))
        return str(result.version)

    async def get_many(self, keys):
        return shown_values(await done(self.db.get_many(*map(named, keys))))

    async def list(self, prefix, **page):
        return [entry.key for entry in await every(self.db.list(prefix, **page))]

    async def rows(self, table, **page):
        return [row.name for row in await every(self.db.rows(table, **page))]

    async def write_row(self, table, row, columns):
        await done(self.db.write_row(table, row, {name: value.encode("latin-1") for name, value in columns.items()}))

    async def row_batch(self, table, row):
        found, _ = await done(self.db.batch(ops.row(table, row), ops.delete_row(table, row)))
        return found and shown_columns(found.columns)

    async def row_txn(self, table, row, exists):
        condition = (ops.if_row_exists if exists else ops.if_row_absent)(table, row)
        found, _ = await done(self.db.txn(condition, ops.row(table, row), ops.delete_row(table, row)))
        return found and shown_columns(found.columns)

    async def transact(self, steps, fenced=False, timeout=None, outcome=None):
        runs, outcome = 0, {} if outcome is None else outcome

        async def function(tx):
            nonlocal runs
            runs, seen = runs + 1, []
            outcome["runs"] = runs
            for step in steps:
                key, value = named(step.get("key", "")), step.get("value")
                if "column" in step:
                    key = step["table"], step["row"], step["column"]
                match step["do"]:
                    case "get":
                        entry = await done(tx.get(key))
                        seen.append(entry and shown(entry.value))
                    case "get_many":
                        seen.append(shown_values(await done(tx.get_many(*map(named, step["keys"])))))
                    case "row":
                        seen.append(shown_columns(await done(tx.row(step["table"], step["row"]))))
                    case "list":
                        page = {name: step[name] for name in ("limit", "after", "reverse") if name in step}
                        entries = await done(tx.list(step["prefix"], **page))
                        seen.append([[entry.key, shown(entry.value)] for entry in entries])
                    case "put" | "put_cell":
                        tx.put(key, value.encode("latin-1"), ttl=step.get("ttl"))
                    case "delete":
                        tx.delete(key)
                    case "delete_row":
                        tx.delete_row(step["table"], step["row"])
                    case "merge":
                        tx.merge(key, step["patch"])
                    case "increment":
                        entry = await done(tx.get(key))
                        tx.put(key, str(entry.number + 1 if entry else 1))
                    case "outside" | "outside_cell" if runs <= step["runs"]:
                        await (self.delete(key) if value is None else self.put(key, value))
                    case "outside_add" if runs <= step["runs"]:
                        await self.add(key, 1)
                    case "sleep":
                        await sleep(step["seconds"])
                    case "nested" if runs <= step["runs"]:
                        await self.transact(step["steps"])
                    case "stop_at" if len(seen[-1]) >= step["count"]:
                        break
                    case "compare" if seen[-1] != seen[-2]:
                        raise Unequal(seen)
            return seen

        owner = self.held if fenced else self.db
        adapted = (lambda tx: finish(function(tx))) if IS_BLOCKING else function
        seen = await done(owner.transact(adapted, timeout=timeout))
        return {"runs": runs, "seen": seen}

    async def crowd(self, functions, seconds=0):
        until = time.monotonic() + seconds

        async def repeat(steps):
            runs = []
            while not runs or time.monotonic() < until:
                try:
                    runs.append((await self.transact(steps))["runs"])
                except quoring.Conflict:
                    runs.append(None)
            return runs

        return await at_once(repeat, functions)

    async def mix(self, calls):
        async def play(call):
            outcome = {"runs": 0}
            await sleep(call.get("after", 0))
            try:
                await self.transact(call["steps"], timeout=call.get("timeout"), outcome=outcome)
            except quoring.QuoringError as error:
                outcome |= {"error": type(error).__name__, "text": str(error)}
            return outcome

        return await at_once(play, calls)

    async def watch(self, prefix):
        self.events = self.db.watch(prefix)
        while (await first(self.events)).kind != "synced":
            pass

    async def next_event(self):
        event = await first(self.events)
        if not event.key:
            return {"kind": event.kind}
        return {"kind": event.kind, "key": event.key, "value": shown(event.value), "version": str(event.version)}

    async def mirror(self, prefix):
        self.copy = self.db.mirror(prefix)
        await done(self.copy.wait_ready())

    async def mirrored(self):
        return {"keys": {key: shown(entry.value) for key, entry in self.copy.items()}, "age": self.copy.age}

    async def register(self, key, value, ttl):
        self.registration = await done(self.db.register(key, value.encode("latin-1"), ttl=ttl))

    async def registered(self):
        return self.registration.registered

    async def unregister(self):
        await done(self.registration.close())

    async def lock(self, name, ttl, wait=True):
        self.held = await done(self.db.lock(name, ttl=ttl, wait=None if wait else 0))
        return str(self.held.token)

    async def fenced_put(self, key, value):
        await done(self.held.txn(ops.put(key, value.encode("latin-1"))))

    async def until_lost(self):
        assert await done(self.held.wait_lost())

    async def unlock(self):
        await done(self.held.release())

    async def campaign(self, name, key, ttl):
        def lead(held):
            held.txn(ops.add(key))
            held.wait_lost()

        async def lead_until_cancelled(held):
            await held.txn(ops.add(key))
            await asyncio.Future()

        if IS_BLOCKING:
            threading.Thread(target=self.db.campaign, args=(name, lead), kwargs={"ttl": ttl}, daemon=True).start()
        else:
            self.task = asyncio.create_task(self.db.campaign(name, lead_until_cancelled, ttl=ttl))

    async def observe(self, name):
        self.observer = self.observer or self.db.observe(name)
        holder = await first(self.observer)
        return holder and str(holder.token)

    async def rate(self, **load):
        return await python_loads.rate(self.db, self.servers[0], IS_BLOCKING, **load)

    async def drain_list(self, prefix):
        return await python_loads.count(self.db.list(prefix), lambda entry: False)

    async def drain_watch(self, prefix):
        watch = self.db.watch(prefix, snapshot=True)
        count = await python_loads.count(watch, lambda event: event.kind == "synced")
        await done(watch.close())
        return count


async def main():
    driver = Driver()
    while line := await asyncio.to_thread(sys.stdin.readline):
        command = json.loads(line)
        try:
            answer = {"result": await getattr(driver, command.pop("call"))(**command)}
        except (quoring.QuoringError, Unequal) as error:
            answer = {"error": type(error).__name__, "text": str(error)}
            answer["idempotency_key"] = getattr(error, "idempotency_key", None)
        except (TypeError, ValueError) as error:
            answer = {"error": "BadInput", "text": str(error)}
        print(json.dumps(answer), flush=True)


asyncio.run(main())
