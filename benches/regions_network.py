"""Regions on one machine: network namespaces, and a process that delays, counts and drops the packets between them.

The kernel's own TCP runs end to end, so handshakes, slow start and retransmissions take their real time. A TUN device
carries the packets, because many kernels lack `netem`. Nothing outside the namespaces is reachable from them.
"""

import collections
import contextlib
import ctypes
import fcntl
import itertools
import multiprocessing
import os
import select
import signal
import struct
import subprocess
import time
from collections.abc import Iterable, Iterator

REGIONS = ["east", "west", "far"]
ROUND_TRIP_MS = {("east", "west"): 30, ("east", "far"): 70, ("west", "far"): 100}

# An observer's place, which reaches every region without delay and is never cut off.
OUTSIDE = "outside"

# The place with the index N has the addresses 10.0.N.1 and 10.0.N.2.
PLACES = [OUTSIDE, *REGIONS]
MACHINES = [1, 2]

# A link is one direction between two places.
Link = tuple[str, str]
LINKS: list[Link] = list(itertools.product(PLACES, PLACES))
BETWEEN_REGIONS = [(source, target) for source, target in LINKS if source != target and OUTSIDE not in (source, target)]

CLONE_NEWNET = 0x40000000
PR_SET_PDEATHSIG = 1
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
MTU = 1500

LIBC = ctypes.CDLL(None, use_errno=True)


class Unavailable(Exception):
    """This machine or this user cannot have the namespaces."""


def address(place: str, machine: int) -> str:
    return f"10.0.{PLACES.index(place)}.{machine}"


def links_of(region: str) -> list[Link]:
    return [link for link in BETWEEN_REGIONS if region in link]


def succeed(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def open_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextlib.contextmanager
def returning() -> Iterator[None]:
    """Takes this thread back to its present namespace."""
    before = open_namespace()
    try:
        yield
    finally:
        succeed(LIBC.setns(before, CLONE_NEWNET))
        os.close(before)


class Network(contextlib.ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self.namespaces: dict[str, int] = {}
        self.devices: list[int] = []
        self.is_cut = multiprocessing.RawArray(ctypes.c_bool, len(LINKS))
        self.delivered = multiprocessing.RawArray(ctypes.c_uint64, len(LINKS))
        try:
            for place in PLACES:
                self.create(place)
        except (OSError, subprocess.CalledProcessError) as error:
            self.close()
            raise Unavailable(f"the regions need root, network namespaces, /dev/net/tun and `ip`: {error}") from error
        # In a thread, the relay would wait for the caller's interpreter lock.
        relay = multiprocessing.get_context("fork").Process(target=self.relay)
        relay.start()
        self.callback(relay.join)
        self.callback(relay.kill)

    def create(self, place: str) -> None:
        with returning():
            succeed(LIBC.unshare(CLONE_NEWNET))
            self.namespaces[place] = open_namespace()
            self.callback(os.close, self.namespaces[place])
            self.devices.append(os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK))
            self.callback(os.close, self.devices[-1])
            fcntl.ioctl(self.devices[-1], TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN_NO_PI))
            commands = ["link set lo up", f"link set wan mtu {MTU} txqueuelen 20000 up"]
            commands += [f"address add {address(place, machine)}/16 dev wan" for machine in MACHINES]
            subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)

    @contextlib.contextmanager
    def inside(self, place: str) -> Iterator[None]:
        """Moves this thread to a place. The sockets, threads and processes that it creates meanwhile stay there."""
        with returning():
            succeed(LIBC.setns(self.namespaces[place], CLONE_NEWNET))
            yield

    @contextlib.contextmanager
    def cut(self, links: Iterable[Link]) -> Iterator[None]:
        """Drops all packets on these links, without telling their senders."""
        indexes = [LINKS.index(link) for link in links]
        for index in indexes:
            self.is_cut[index] = True
        try:
            yield
        finally:
            for index in indexes:
                self.is_cut[index] = False

    def bytes_over(self, links: Iterable[Link]) -> int:
        """Returns the bytes that these links have delivered so far, without the headers of IP and TCP."""
        return sum(self.delivered[LINKS.index(link)] for link in links)

    def relay(self) -> None:
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        delays = [ROUND_TRIP_MS.get((a, b), ROUND_TRIP_MS.get((b, a), 0)) / 2000 for a, b in LINKS]
        # The senders' TCP windows bound these queues.
        queues: list[collections.deque[tuple[float, bytes]]] = [collections.deque() for _ in LINKS]
        while True:
            due = min((queue[0][0] for queue in queues if queue), default=None)
            timeout = None if due is None else max(0, due - time.monotonic())
            for device in select.select(self.devices, [], [], timeout)[0]:
                first_link = self.devices.index(device) * len(PLACES)
                with contextlib.suppress(BlockingIOError):
                    while packet := os.read(device, MTU):
                        # Only TCP in IPv4 passes. The third byte of the destination names the place.
                        if packet[0] == 0x45 and packet[9] == 6 and packet[18] < len(PLACES):
                            link = first_link + packet[18]
                            queues[link].append((time.monotonic() + delays[link], packet))
            now = time.monotonic()
            for link, queue in enumerate(queues):
                while queue and queue[0][0] <= now:
                    packet = queue.popleft()[1]
                    if not self.is_cut[link]:
                        self.delivered[link] += len(packet) - 20 - 4 * (packet[32] >> 4)
                        os.write(self.devices[link % len(PLACES)], packet)
