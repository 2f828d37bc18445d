"""Regions on one machine: a network namespace each, joined by links that delay IP packets.

The links can also limit the rate, lose packets, and be cut.
"""

from __future__ import annotations

import ctypes
import fcntl
import heapq
import itertools
import os
import random
import selectors
import struct
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, suppress

TUNSETIFF = 0x400454CA
# IFF_TUN and IFF_NO_PI: bare IP packets.
TUN_FLAGS = 0x1001
CLONE_NEWNET = 0x40000000
MTU = 1500
# The last byte of an IPv4 header's destination address.
DESTINATION = 19
# A link with a rate limit drops the packets that would wait longer than this many seconds.
QUEUE_SECONDS = 0.1
# The most packets that are read from one region at a time.
BURST = 64


def ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)


def enter(namespace: str) -> None:
    """Moves the calling thread, and the threads that it starts later, into a namespace."""
    with open(f"/run/netns/{namespace}", "rb") as handle:
        if ctypes.CDLL(None, use_errno=True).setns(handle.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")


class Wan:
    """The namespaces have no other interface, so nothing reaches the machine's own network."""

    def __init__(self, regions: Sequence[str], round_trip: float, stack: ExitStack) -> None:
        self.regions = list(regions)
        self.round_trip = round_trip
        # The packets from and to this region are dropped.
        self.cut_off: str | None = None
        # So are those between these two regions.
        self.cut_link: set[str] = set()
        # The bytes per second of each link in each direction, and the share of packets it loses.
        self.rate = float("inf")
        self.loss = 0.0
        # The IP bytes that have crossed all links, and each in each direction.
        self.bytes = 0
        self.bytes_on: dict[tuple[str, str], int] = defaultdict(int)
        self._idle_at: dict[tuple[str, str], float] = defaultdict(float)
        self._random = random.Random(1)
        self._devices = [self._create(region, stack) for region in regions]
        self._stopped = threading.Event()
        link = threading.Thread(target=self._carry)
        link.start()
        stack.callback(link.join)
        stack.callback(self._stopped.set)

    def namespace(self, region: str) -> str:
        return f"annulet-{os.getpid()}-{region}"

    def host(self, region: str) -> str:
        return f"10.78.0.{self.regions.index(region) + 1}"

    def _create(self, region: str, stack: ExitStack) -> int:
        namespace, name = self.namespace(region), f"wan{os.getpid()}"
        ip(f"netns add {namespace}")
        stack.callback(ip, f"netns delete {namespace}")
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), TUN_FLAGS).ljust(40))
        ip(f"link set {name} netns {namespace}")
        ip(f"-n {namespace} address add {self.host(region)}/24 dev {name}")
        ip(f"-n {namespace} link set {name} mtu {MTU} txqueuelen 10000 up")
        ip(f"-n {namespace} link set lo up")
        # The default of most Linux systems, whatever this one uses.
        ip(f"-n {namespace} route change 10.78.0.0/24 dev {name} congctl cubic")
        return device

    def _arrival(self, source: str, target: str, size: int) -> float | None:
        """Sends a packet. Returns when it arrives, unless it is dropped."""
        now, link = time.monotonic(), (source, target)
        if self.cut_off in link or self.cut_link == set(link) or self._random.random() < self.loss:
            return None
        if self._idle_at[link] > now + QUEUE_SECONDS:
            return None
        self._idle_at[link] = max(now, self._idle_at[link]) + size / self.rate
        self.bytes += size
        self.bytes_on[link] += size
        return self._idle_at[link] + self.round_trip / 2

    def _carry(self) -> None:
        # On Linux this affects only the thread. Otherwise busy nodes would add to the delay.
        os.nice(-10)
        in_flight: list[tuple[float, int, int, bytes]] = []
        order = itertools.count()

        def accept(source: str, packet: bytes) -> None:
            target = packet[DESTINATION] - 1
            if packet[0] >> 4 != 4 or target not in range(len(self.regions)):
                return
            if due := self._arrival(source, self.regions[target], len(packet)):
                heapq.heappush(in_flight, (due, next(order), self._devices[target], packet))

        with selectors.SelectSelector() as selector:
            for region, device in zip(self.regions, self._devices, strict=True):
                selector.register(device, selectors.EVENT_READ, region)
            while not self._stopped.is_set():
                wait = in_flight[0][0] - time.monotonic() if in_flight else 0.1
                for ready, _ in selector.select(wait):
                    with suppress(BlockingIOError):
                        for _ in range(BURST):
                            accept(ready.data, os.read(ready.fd, MTU))
                now = time.monotonic()
                while in_flight and in_flight[0][0] <= now:
                    _, _, device, packet = heapq.heappop(in_flight)
                    os.write(device, packet)
