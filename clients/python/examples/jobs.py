"""An elected job runner: of all the copies of this program, one at a time takes the next job. Give each a NAME."""

import signal
import sys
import threading

from quoring import Client, Lock, ops


def lead(held: Lock) -> None:
    while not held.wait_lost(0.5):
        (job,) = held.txn(ops.add("jobs/last"))
        print("job", job and job.number, "token", held.token, flush=True)


stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with Client(discover=True) as db:
    db.campaign("jobs/runner", lead, value=sys.argv[1], ttl=10, stop=stop)
