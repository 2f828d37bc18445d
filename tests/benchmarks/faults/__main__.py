"""Measures calls beside a faulty node, and a writer's longest wait beside Valkey Cluster and etcd.

Needs root. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

import os
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

from compare.machine import work_directory
from compare.options import add, integer, words
from compare.processes import BenchError, run_main
from faults import loads, results
from faults.injection import FAULTS, OWN_ZONE, Network
from figures import Figure, case_parser, parse_cases, report
from harness import ROOT, Build

CASES = [*FAULTS, "writer"]


def calls(fault: str, work: Path, network: Network, options: Namespace) -> Iterator[Figure]:
    build, in_zone = Build.current(), bool(options.zone) or fault == OWN_ZONE
    for nodes in map(int, options.nodes):
        print(f"{fault}, {nodes} nodes{', clients in the zone of the faulty node' * in_zone}")
        runs = [
            loads.measure(build, work, network, fault, nodes, in_zone, options.scale)
            for _ in range(options.rounds)
        ]
        print(*results.describe(runs), sep="\n")
        yield from (figure for figure in results.figures(fault, runs) if not figure.met)


def writer(work: Path, options: Namespace) -> Iterator[Figure]:
    # Only this case needs the Python package.
    from faults import stores

    print("writer, the longest wait")
    yield from stores.measure(Build.current(), work, options.stores, options.rounds, options.scale)


def main() -> int:
    parser = case_parser(CASES, __doc__)
    add(parser, "rounds", integer(1, 99), "3", "runs of each case, each on a new cluster")
    add(parser, "nodes", words(("3", "5")), "3 5", "sizes of the cluster")
    add(parser, "zone", integer(0, 1), "0", "1 puts the clients into the faulty node's zone")
    add(parser, "stores", words(("etcd", "valkey")), "etcd valkey", "peers", may_be_empty=True)
    options = parse_cases(parser, CASES)
    network, is_wrong = Network(), False
    for case in options.cases:
        with work_directory(Path(os.environ.get("BENCH_DIR") or ROOT / "target").resolve()) as work:
            is_writer = case == "writer"
            figures = writer(work, options) if is_writer else calls(case, work, network, options)
            try:
                is_wrong |= report(figures, options.scale)
            except BenchError as error:
                # A client that cannot run beside one fault must not hide the other cases.
                is_wrong |= report([Figure(f"  {error}", "a result", False, is_required=True)])
    return int(is_wrong)


if __name__ == "__main__":
    run_main(main)
