"""Times every call through every interface, beside the nearest Valkey command.

Fails only on a wrong result. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median

from calls import programs, python, resp
from calls.report import Result, figures, format_table
from calls.stores import Annulet, Entries, Valkey, draw_data, entries_of
from calls.table import FRESH, ROWS, Data, Input, Row, draw_inputs
from calls.timing import Interface, Sample
from compare.peers import make_certificates
from compare.processes import BenchError, progress, run_main
from figures import case_parser, parse_cases, report
from harness import Build
from nodes import cluster

INTERFACES = (
    *("rust", "python", "asyncio", "node", "swift", "http", "redis", "cli"),
    *("django", "cachelib", "limits", "keyv", "express-rate-limit"),
)
# A call of the CLI starts a process.
COMMAND_CALLS_MAX = 3


@dataclass
class Benchmark:
    ours: Annulet
    valkey: Valkey
    stored: dict[Data, Entries]
    rng: random.Random
    scale: float
    rounds: int

    def measure(self, row: Row, cells: Sequence[tuple[Interface, str]]) -> Iterator[Result]:
        """Each interface in each mode, and Valkey, take turns, so that noise hits all alike."""
        ours: list[list[float]] = [[] for _ in cells]
        theirs: dict[bool, list[float]] = {one.is_command: [] for one, _ in cells}
        for _ in range(self.rounds):
            for is_command, times in theirs.items():
                inputs = self._draw(row, is_command)
                times += checked(f"Valkey {row}", inputs, self.valkey.run(row, inputs, is_command))
            for (interface, mode), times in zip(cells, ours, strict=True):
                times += self._take_turn(row, interface, mode)
        command = resp.COMMANDS[row.call][0]
        for (interface, mode), times in zip(cells, ours, strict=True):
            valkey_ms = median(theirs[interface.is_command])
            yield Result(interface.name, row, mode, median(times), command, valkey_ms)

    def _draw(self, row: Row, is_command: bool) -> list[Input]:
        inputs = draw_inputs(self.rng, row, list(self.stored[row.data]), self.scale)
        return inputs[:COMMAND_CALLS_MAX] if is_command else inputs

    def _take_turn(self, row: Row, interface: Interface, mode: str) -> list[float]:
        inputs = self._draw(row, interface.is_command)
        bucket = self.ours.bucket_for(row.data, mode)
        if interface.has_own_format and (row.needs_values or row.data.keys):
            bucket = f"new-{mode}"
            interface.run("multi_put", bucket, inputs)
        elif row.needs_values:
            self.ours.put(bucket, entries_of(inputs))
        samples = interface.run(row.call, bucket, inputs)
        return checked(f"{interface.name} {row} in {bucket}", inputs, samples)


def checked(what: str, inputs: list[Input], samples: list[Sample]) -> list[float]:
    """The times in milliseconds of calls that have found or changed all their keys."""
    for one, (_, found) in zip(inputs, samples, strict=True):
        if found != len(one["keys"]):
            raise BenchError(f"{what} returned {found} of {len(one['keys'])} keys")
    return [seconds * 1e3 for seconds, _ in samples]


def main() -> int:
    parser = case_parser(INTERFACES, __doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the inputs")
    parser.add_argument("--rounds", type=int, choices=range(1, 100), default=3, metavar="N")
    options = parse_cases(parser, INTERFACES)
    wanted = re.compile(os.environ.get("ROWS", ""))
    build, rng = Build.current(), random.Random(options.seed)
    progress(f"seed {options.seed}")
    results: list[Result] = []
    with ExitStack() as stack:
        nodes = stack.enter_context(cluster(build))
        nodes.await_feature_level(build)
        certs = make_certificates(build, nodes.root.parent)
        ours, valkey = Annulet(nodes, stack), Valkey(certs, stack)
        stored = draw_data(rng, options.scale)
        lasting = [data for data in stored if data != FRESH]
        for data in lasting:
            ours.create(data, stored[data])
            valkey.put(data, stored[data])
        databases = [f"{data.name}-{mode}" for data in lasting for mode in ("lww", "strong")]
        interfaces = [
            *python.blocking(nodes.profile, stack),
            *python.with_asyncio(nodes.profile, stack),
            *python.adapters(nodes.profile, stack),
            *programs.drivers(nodes, options.cases, stack),
            *programs.gateway(nodes, certs, databases, stack),
            programs.cli(nodes),
        ]
        chosen = [one for one in interfaces if one.name in options.cases]
        benchmark = Benchmark(ours, valkey, stored, rng, options.scale, options.rounds)
        for row in (row for row in ROWS if wanted.search(str(row))):
            progress(str(row))
            cells = [(one, mode) for mode in row.modes for one in chosen if one.supports(row, mode)]
            results += benchmark.measure(row, cells)
    print(format_table(results), end="\n\n")
    return int(report(figures(results), options.scale))


if __name__ == "__main__":
    run_main(main)
