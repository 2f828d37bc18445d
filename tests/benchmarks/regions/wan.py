"""Regions on one machine: a network namespace each, joined by a link that delays IP packets."""

from __future__ import annotations

import ctypes
import fcntl
import os
import selectors
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack

TUNSETIFF = 0x400454CA
# IFF_TUN and IFF_NO_PI: bare IP packets.
TUN_FLAGS = 0x1001
CLONE_NEWNET = 0x40000000
MTU = 1500
# The last byte of an IPv4 header's destination address.
DESTINATION = 19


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
        # The IP bytes that have crossed the link.
        self.bytes = 0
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
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), TUN_FLAGS).ljust(40))
        ip(f"link set {name} netns {namespace}")
        ip(f"-n {namespace} address add {self.host(region)}/24 dev {name}")
        ip(f"-n {namespace} link set {name} mtu {MTU} txqueuelen 10000 up")
        ip(f"-n {namespace} link set lo up")
        return device

    def _carry(self) -> None:
        # On Linux this affects only the thread. Otherwise busy nodes would add to the delay.
        os.nice(-10)
        in_flight: deque[tuple[float, int, bytes]] = deque()
        with selectors.SelectSelector() as selector:
            for region, device in zip(self.regions, self._devices, strict=True):
                selector.register(device, selectors.EVENT_READ, region)
            while not self._stopped.is_set():
                wait = in_flight[0][0] - time.monotonic() if in_flight else 0.1
                for ready, _ in selector.select(wait):
                    packet = os.read(ready.fd, MTU)
                    target = packet[DESTINATION] - 1
                    if packet[0] >> 4 != 4 or target not in range(len(self.regions)):
                        continue
                    if self.cut_off not in (ready.data, self.regions[target]):
                        self.bytes += len(packet)
                        due = time.monotonic() + self.round_trip / 2
                        in_flight.append((due, self._devices[target], packet))
                while in_flight and in_flight[0][0] <= time.monotonic():
                    _, device, packet = in_flight.popleft()
                    os.write(device, packet)
