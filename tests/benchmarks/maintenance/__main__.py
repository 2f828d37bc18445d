"""Measures the latency of a light session load through maintenance, and beside greedy neighbors.

Fails only if a session is lost. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

import json
import os
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE

from compare.options import add, integer, words
from compare.processes import COMMAND_SECONDS, BenchError, run_main, spawn
from figures import case_parser, parse_cases, report
from harness import Build
from maintenance.events import EVENTS, Action, Testbed
from maintenance.results import Run, describe, figures
from nodes import MIB, Nodes, cluster
from steady.stores import process_field

DISKS = {"tmpfs": Path("/dev/shm"), "disk": None}
KEYS = 100_000
SECONDS = 15


def await_quiet(nodes: Nodes) -> None:
    """Waits up to 20 s for the compactions that the preparation has caused."""
    written = 0
    for _ in range(20):
        before, written = written, sum(process_field(pid, "io", "wchar") for pid in nodes.pids())
        if written - before < 10 * MIB:
            break
        time.sleep(1)
    os.sync()


def measure(nodes: Nodes, action: Action) -> Run:
    await_quiet(nodes)
    with ExitStack() as stack:
        probes = []
        for arguments in (["calls", nodes.profile], ["syncs", nodes.root / "plain"]):
            command = [sys.executable, "-m", "maintenance.probe", *arguments]
            probe = stack.enter_context(spawn(command, stdin=PIPE, stdout=PIPE))
            if not probe.stdout or not probe.stdout.readline():
                raise BenchError("the session load did not start")
            probes.append(probe)
        began = time.monotonic()
        bulk_bytes = action()
        seconds = time.monotonic() - began
        calls, syncs = (json.loads(one.communicate(timeout=COMMAND_SECONDS)[0]) for one in probes)
    return Run(seconds, bulk_bytes, calls | syncs)


def main() -> int:
    parser = case_parser(EVENTS, __doc__)
    add(parser, "rounds", integer(1, 99), "3", "runs of each case, each on a new cluster")
    add(parser, "disks", words(tuple(DISKS)), " ".join(DISKS), "where the nodes keep their data")
    options = parse_cases(parser, EVENTS)
    is_wrong = False
    for disk in options.disks:
        runs: dict[str, list[Run]] = {name: [] for name in options.cases}
        for number in range(options.rounds):
            print(f"{disk}, round {number + 1}: p50/p99/p99.9 in ms")
            with cluster(Build.current(), cache_bytes=256 * MIB, parent=DISKS[disk]) as nodes:
                testbed = Testbed(
                    nodes, round(KEYS * options.scale), max(SECONDS * options.scale, 1)
                )
                testbed.fill()
                for name, done in runs.items():
                    with EVENTS[name](testbed) as action:
                        done.append(measure(nodes, action))
                    print(f"{name:12}{describe(done[-1:])}")
        print(f"{disk}, medians")
        for name, done in runs.items():
            print(f"{name:12}{describe(done)}")
            is_wrong |= report(figures(name, done, runs.get("busy", [])), options.scale)
    return int(is_wrong)


if __name__ == "__main__":
    run_main(main)
