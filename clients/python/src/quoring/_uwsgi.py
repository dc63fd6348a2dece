"""Keeps the client's threads still while uWSGI forks.

By default, uWSGI forks without the interpreter's lock. If a thread has that lock at that moment, the worker waits for
it for ever. For example, an application registers itself in its last line, and uWSGI forks while the new threads make
their first requests. No hook announces that fork, so a call that has woken threads lets them come to rest before it
returns. A timer or an event can still wake a thread at the wrong moment, which only uWSGI's own options rule out.
"""

from __future__ import annotations

import sys
import threading
import time

REST_SECONDS = 0.1

_has_woken = False


def is_master() -> bool:
    """Returns whether uWSGI forks its workers from this process."""
    host = sys.modules.get("uwsgi")
    if host is None or not hasattr(host, "i_am_the_spooler"):
        return False
    return not (host.worker_id() or host.mule_id() or host.i_am_the_spooler())


def note_threads() -> None:
    """Notes that the caller has begun, woken or waited for a thread."""
    global _has_woken
    if is_master() and threading.current_thread() is threading.main_thread():
        _has_woken = True


def let_threads_rest() -> None:
    global _has_woken
    if _has_woken:
        _has_woken = False
        time.sleep(REST_SECONDS)
