"""The case `writer`: the longest wait of each store's writer when a node is lost."""

from __future__ import annotations

import logging
import os
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import annulet
from annulet import sync

from compare.peers import find_program, make_certificates, version_of
from faults.peers import EtcdCluster, Failover, ValkeyCluster
from faults.writer import VALUE, PutFailed, Wait, describe, write
from figures import Figure
from harness import NODES, Build
from nodes import cluster

SIGNALS = {"killed": signal.SIGKILL, "frozen": signal.SIGSTOP}
MODES = ("lww", "strong", "siblings")
# Each at its default timeouts, and at the shortest that a quiet local network allows.
PEERS: list[tuple[str, type[Failover], dict[str, object]]] = [
    ("etcd", EtcdCluster, {"heartbeat-interval": 100, "election-timeout": 1000}),
    ("etcd", EtcdCluster, {"heartbeat-interval": 20, "election-timeout": 200}),
    ("valkey", ValkeyCluster, {"cluster-node-timeout": 15_000}),
    ("valkey", ValkeyCluster, {"cluster-node-timeout": 1000}),
]
WARMUP_SECONDS = 1
# The fault comes while the writer runs, so that it can interrupt a put.
ONSET_SECONDS = 0.1
FAULT_SECONDS = 3


def measure(
    build: Build, work: Path, peers: Sequence[str], rounds: int, scale: float
) -> Iterator[Figure]:
    # The client would warn of every lost node.
    logging.getLogger("annulet").setLevel(logging.ERROR)
    seconds = ONSET_SECONDS + max(FAULT_SECONDS * scale, 0.5)
    for mode in MODES:
        print(f"  Annulet, {mode}")
        for fault, number in SIGNALS.items():
            # No node is a leader, so each is tried.
            lose = partial(lose_node, build, work, mode, number, seconds)
            waits = [[lose(node) for node in NODES] for _ in range(rounds)]
            print(f"    {fault}: {describe(waits)}")
            if failed := sum(len(wait.failures) for each in waits for wait in each):
                yield Figure(f"    {failed} calls failed", "none", False)
    certs = make_certificates(build, work)
    for store, kind, settings in PEERS:
        if store not in peers:
            continue
        if not (program := find_program(store)):
            print(f"  {store} is not installed, and is skipped: run `make bench-setup`")
            continue
        timeouts = ", ".join(f"{name} {ms} ms" for name, ms in settings.items())
        print(f"  {store} {version_of(program)}, {timeouts}")
        start = partial(kind, program, certs, settings)
        for fault, number in SIGNALS.items():
            waits = [[lose_leader(start, number, seconds)] for _ in range(rounds)]
            print(f"    {fault}: {describe(waits)}")


def lose_node(build: Build, work: Path, mode: str, number: int, seconds: float, node: int) -> Wait:
    def put(key: str) -> None:
        try:
            bucket.put(key, VALUE)
        except annulet.Error as error:
            raise PutFailed(str(error)) from error

    with cluster(build, parent=work) as nodes:
        nodes.cli("bucket", "create", mode, "--mode", mode)
        with sync.connect(profile=nodes.profile) as client:
            bucket = client.bucket(mode)
            return interrupt(put, lambda: nodes.pids()[node - 1], number, seconds)


def lose_leader(start: Callable[[ExitStack], Failover], number: int, seconds: float) -> Wait:
    with ExitStack() as stack:
        peer = start(stack)
        return interrupt(peer.put, lambda: peer.pids()[peer.leader()], number, seconds)


def interrupt(
    put: Callable[[str], None], victim: Callable[[], int], number: int, seconds: float
) -> Wait:
    """Warms the writer up, and sends a signal to a process while it writes."""
    write(put, "warm-", WARMUP_SECONDS)
    fault = threading.Timer(ONSET_SECONDS, os.kill, (victim(), number))
    fault.start()
    try:
        return write(put, "key-", seconds)
    finally:
        fault.join()
