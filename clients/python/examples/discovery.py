"""Service discovery: registers NAME at ADDRESS, and prints all live services whenever they change."""

import asyncio
import sys

from quoring import AsyncClient


async def main(name: str, address: str) -> None:
    async with AsyncClient(discover=True) as db, db.register(f"services/{name}", address, ttl=10):
        async for services in db.mirror("services/").changes():
            print(*(f"{key}={entry.text}" for key, entry in services.items()), flush=True)


asyncio.run(main(*sys.argv[1:]))
