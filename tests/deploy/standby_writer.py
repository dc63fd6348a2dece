"""An application that outlives a promotion. It writes numbered keys by the Python client until the file `stop` exists.

Each acknowledged write is a line with its number and the time of the acknowledgement.
"""

import contextlib
import itertools
import sys
import time
from pathlib import Path

from quoring import Client, OutcomeUnknown, Unavailable

db = Client(sys.argv[1:], discover=True, ca="tls/ca.pem", token_file="root.token")
for number in itertools.takewhile(lambda _: not Path("stop").exists(), itertools.count()):
    with contextlib.suppress(OutcomeUnknown, Unavailable):
        db.put(f"written/{number}", "value")
        print(number, time.time(), flush=True)
    time.sleep(0.1)
