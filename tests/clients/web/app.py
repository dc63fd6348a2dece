"""A small web application that makes its clients at import, before its server forks or starts an event loop."""

import asyncio
import json
import os

from quoring import AsyncClient, Client, ops

OWN = os.environ["WEB_PREFIX"]
db = Client(timeout=60)
config = db.mirror(f"{OWN}config")
config.wait_ready()
registration = db.register(f"{OWN}service", "here", ttl=600)
lock = db.lock(f"{OWN}lock", ttl=60)
with lock:
    db.put(f"{OWN}loaded", "yes")


def page(user, visit):
    return json.dumps({"pid": os.getpid(), "user": user.text, "visit": visit, "config": config[f"{OWN}config"].text})


def wsgi(environ, start_response):
    user = db.get(f"{OWN}users{environ['PATH_INFO']}")
    with lock:
        visit = int(db.get(f"{OWN}visits").text) + 1
        lock.txn(ops.put(f"{OWN}visits", str(visit)))
    start_response("200 OK", [])
    return [page(user, visit).encode()]


def asgi():
    shared = AsyncClient(timeout=60)
    turn = shared.lock(f"{OWN}lock", ttl=60)

    async def serve(scope, receive, send):
        user = await shared.get(f"{OWN}users{scope['path']}")
        async with turn as held:
            visit = int((await shared.get(f"{OWN}visits")).text) + 1
            await held.txn(ops.put(f"{OWN}visits", str(visit)))
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": (await asyncio.to_thread(page, user, visit)).encode()})

    return serve
