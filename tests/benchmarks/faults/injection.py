"""The faults of one node, and the network namespace that confines them."""

from __future__ import annotations

import ctypes
import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass

from compare.processes import BenchError, run
from delays import Delays
from nodes import Nodes
from regions.wan import CLONE_NEWNET

FAULTY = 2
STUTTER_SECONDS = 0.08
STUTTER_PERIOD_SECONDS = 0.5


class Network:
    """Moves this thread, and all that it starts, into a new namespace that has only loopback."""

    def __init__(self) -> None:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
            reason = os.strerror(ctypes.get_errno())
            raise BenchError(f"cannot create a network namespace ({reason}): run this as root")
        run(["ip", "link", "set", "lo", "up"])

    @contextmanager
    def dropping(self, port: int, percent: int) -> Iterator[None]:
        """Drops a share of the packets to and from a port."""
        chance = f"numgen random mod 100 lt {percent} " if percent < 100 else ""
        rules = "".join(f"tcp {end} {port} {chance}drop; " for end in ("dport", "sport"))
        chain = f"chain input {{ type filter hook input priority filter; {rules}}}"
        run(["nft", f"table ip faults {{ {chain}; }}"])
        try:
            yield
        finally:
            run(["nft", "delete table ip faults"])


@dataclass(frozen=True)
class Victim:
    """The node FAULTY of a cluster, which was started with `delays`."""

    nodes: Nodes
    delays: Delays
    network: Network

    def losing(self, percent: int) -> AbstractContextManager[None]:
        port = int(self.nodes.addresses[FAULTY].rpartition(":")[2])
        return self.network.dropping(port, percent)

    @contextmanager
    def down(self, end: Callable[[Nodes, int], None]) -> Iterator[None]:
        end(self.nodes, FAULTY)
        yield

    @contextmanager
    def frozen(self) -> Iterator[None]:
        self.nodes.send_signal(signal.SIGSTOP, FAULTY)
        try:
            yield
        finally:
            self.nodes.send_signal(signal.SIGCONT, FAULTY)

    @contextmanager
    def stuttering(self) -> Iterator[None]:
        is_over = threading.Event()

        def stutter() -> None:
            while not is_over.wait(STUTTER_PERIOD_SECONDS - STUTTER_SECONDS):
                with self.frozen():
                    is_over.wait(STUTTER_SECONDS)

        thread = threading.Thread(target=stutter)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()


FAULTS: dict[str, Callable[[Victim], AbstractContextManager[None]]] = {
    "healthy": lambda victim: nullcontext(),
    "stopped": lambda victim: victim.down(Nodes.stop),
    "killed": lambda victim: victim.down(Nodes.kill),
    "frozen": Victim.frozen,
    "silent": lambda victim: victim.losing(100),
    "late": lambda victim: victim.delays.slow(event_us=20_000),
    "stuttering": Victim.stuttering,
    "lossy": lambda victim: victim.losing(3),
    "slow-disk": lambda victim: victim.delays.slow(sync_us=100_000),
}
# The same as `late`, but the clients are in the node's zone.
OWN_ZONE = "own-zone"
FAULTS[OWN_ZONE] = FAULTS["late"]
