"""What a process does to its clients: it forks, handles signals, and exits.

A server such as uWSGI forks in C, where no hook of Python runs. Every use of a client therefore asks `process`. A child
first cuts its copies of the parent's sockets, because more than the client may touch them. For example, a greenlet
that has come along would read the parent's events, and aiohttp's finalizer would end the parent's TLS session.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import signal
import socket
import sys
import threading
import traceback
import weakref
from collections.abc import Callable
from types import FrameType

from . import _uwsgi


class Process:
    def __init__(self) -> None:
        self.guard = threading.RLock()
        """Is held while a client moves here. A lock of the parent may belong to a thread that has stayed behind."""
        self._inodes: weakref.WeakKeyDictionary[socket.socket, int] = weakref.WeakKeyDictionary()

    def own(self, sock: socket.socket) -> socket.socket:
        """Notes a socket that no child may use."""
        if hasattr(os, "fork"):
            self._inodes[sock] = os.fstat(sock.fileno()).st_ino
        return sock

    def cut_sockets(self) -> None:
        # Each descriptor stays open for its object to close. A daemon may have given the number to another file.
        for sock, inode in list(self._inodes.items()):
            with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as dead:
                if os.fstat(sock.fileno()).st_ino == inode:
                    os.dup2(dead.fileno(), sock.fileno(), inheritable=False)


_by_pid: dict[int, Process] = {}


def process() -> Process:
    """Returns the present process, which is another object after any fork."""
    pid = os.getpid()
    if found := _by_pid.get(pid):
        return found
    for other, parent in _by_pid.copy().items():
        if other != pid:
            parent.cut_sockets()
            _by_pid.pop(other, None)
    return _by_pid.setdefault(pid, Process())


# A child that never uses its client still runs greenlets and finalizers.
atexit.register(process)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=process)


class _Thread(threading.Thread):
    def _delete(self) -> None:
        # Under gevent, a thread ends in each child, too, where `threading` has forgotten it and would print an error.
        with contextlib.suppress(KeyError):
            super()._delete()  # type: ignore[misc]


def start_thread(name: str, work: Callable[[], object]) -> threading.Thread | None:
    """Returns `None` if the interpreter is exiting, or is out of threads."""
    # Python 3.11 would wait for ever for the thread to begin.
    if sys.is_finalizing():
        return None
    _uwsgi.note_threads()
    thread = _Thread(target=work, name=f"quoring {name}", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        pass_on_interruption(error)
        return None
    return thread


def _is_handler(frame: FrameType, interrupted: FrameType) -> bool:
    """A handler that is not installed any more, or is wrapped, still has the interrupted frame as an argument."""
    values = (item for value in frame.f_locals.values() for item in (value if type(value) is tuple else [value]))
    return any(value is interrupted for value in values)


def pass_on_interruption(error: BaseException) -> None:
    """Raises an error again if the application has thrown it into the client's code, as a signal's handler does.

    Its class does not tell. For example, a handler of `SIGALRM` raises the same `TimeoutError` as a socket.
    """
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    installed = [getattr(signal.getsignal(number), "__code__", None) for number in range(1, min(signal.NSIG, 32))]
    if any(frame.f_code in installed for frame in frames[1:]) or any(map(_is_handler, frames[1:], frames)):
        raise error from None
