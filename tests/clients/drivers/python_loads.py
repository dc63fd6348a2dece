"""The commands of the benchmark, for the Python client, its HTTP libraries and the clients of etcd."""

import asyncio
import contextlib
import itertools
import os
import time

KEYS = 1000
VALUE = b"x" * 256


def headers_of(op):
    strict = {"Prefer": "handling=strict"}
    return {**strict, "Idempotency-Key": os.urandom(16).hex()} if op == "put" else strict


@contextlib.asynccontextmanager
async def caller(db, server, is_blocking, op, by, etcd):
    """Gives the function that makes one request for a key."""
    body = VALUE if op == "put" else None
    if by == "client":
        yield (lambda key: db.put(key, VALUE)) if op == "put" else db.get
    elif by == "bare" and is_blocking:
        import urllib3

        with urllib3.connection_from_url(server) as pool:

            def request(key):
                assert pool.urlopen(op.upper(), f"/kv/{key}", body, headers_of(op)).status == 200

            yield request
    elif by == "bare":
        import aiohttp

        async with aiohttp.ClientSession(skip_auto_headers=["Accept", "Accept-Encoding", "User-Agent"]) as session:

            async def request(key):
                async with session.request(op, f"{server}/kv/{key}", data=body, headers=headers_of(op)) as response:
                    assert response.status == 200 and await response.read()

            yield request
    elif is_blocking:
        import etcd3gw

        client = etcd3gw.client("127.0.0.1", etcd, api_path="/v3/")
        yield (lambda key: client.put(key, VALUE)) if op == "put" else client.get
    else:
        import aetcd

        async with aetcd.Client("127.0.0.1", etcd) as client:
            yield (lambda key: client.put(key.encode(), VALUE)) if op == "put" else lambda key: client.get(key.encode())


async def rate(db, server, is_blocking, op, by, callers, seconds, etcd=None):
    """Returns the requests a second that some callers make. A blocking client has one."""
    async with caller(db, server, is_blocking, op, by, etcd) as request:

        async def run(number):
            for count in itertools.count():
                if time.perf_counter() > began + seconds:
                    return count
                pending = request(f"bench/{(number * 61 + count) % KEYS}")
                if not is_blocking:
                    await pending

        began = time.perf_counter()
        return sum(await asyncio.gather(*map(run, range(callers)))) / (time.perf_counter() - began)


async def count(items, is_end):
    if not hasattr(items, "__aiter__"):
        return sum(1 for _ in itertools.takewhile(lambda item: not is_end(item), items))
    total = 0
    async for item in items:
        if is_end(item):
            break
        total += 1
    return total
