"""Moves a `strong` bucket while clients in `eu` use it."""

from __future__ import annotations

import statistics
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from figures import Figure
from harness import Build
from regions import clients
from regions.clients import Call, fill, names
from regions.links import THIN
from regions.sites import REGIONS, Sites, sites

VALUE = 1 << 10
CLIENTS = 4
# The calls a second of each client.
RATE = 100
# The clients start during the first of these, and the second gives the latency without a move.
WARM_UP_SECONDS = 10
BASELINE_SECONDS = 20


@dataclass(frozen=True)
class Period:
    seconds: float
    wan_bytes: int
    calls: list[Call]

    def p99_ms(self) -> float:
        return statistics.quantiles((call.seconds for call in self.calls), n=100)[98] * 1e3

    def failures(self, what: str) -> Figure:
        failed = sum(call.has_failed for call in self.calls)
        text = f"{what} takes {self.seconds:.0f} s, and {failed} of {len(self.calls)} calls fail"
        return Figure(text, "none", failed == 0)


def measure(cluster: Sites, count: int, moves: Sequence[str], rate: float = RATE) -> list[Period]:
    """Returns a period without a move, and then one for each move."""
    cluster.cli("bucket create orders --mode strong --regions eu")
    keys, stop = names("k", count), cluster.root / "stop"
    cluster.submit("eu", fill, keys, VALUE, None, "orders").result()
    load = ("orders", keys, VALUE, rate, stop)
    jobs = [cluster.submit("eu", clients.use, *load) for _ in range(CLIENTS)]
    try:
        time.sleep(WARM_UP_SECONDS)
        marks = [(time.monotonic(), cluster.wan.bytes)]
        time.sleep(BASELINE_SECONDS)
        marks.append((time.monotonic(), cluster.wan.bytes))
        for options in moves:
            cluster.cli(f"bucket move orders {options}")
            marks.append((time.monotonic(), cluster.wan.bytes))
    finally:
        stop.touch()
    calls = [call for job in jobs for call in job.result()]
    return [
        Period(end - start, after - before, [call for call in calls if start <= call.start < end])
        for (start, before), (end, after) in pairwise(marks)
    ]


def replicas(build: Build, scale: float) -> Iterator[Figure]:
    with sites(build, REGIONS[:1]) as cluster:
        cluster.start([("eu", node) for node in (4, 5, 6)])
        cluster.settle()
        before, *moves = measure(cluster, int(100_000 * scale), ["--replicas 5", "--replicas 3"])
    for what, period in zip(("From three replicas to five", "Back to three"), moves, strict=True):
        yield period.failures(what)
        text = f"p99 is {period.p99_ms():.1f} ms, and {before.p99_ms():.1f} ms before the moves"
        yield Figure(text, "at most three times", period.p99_ms() <= 3 * before.p99_ms())


def home(build: Build, scale: float) -> Iterator[Figure]:
    with sites(build, REGIONS[:2]) as cluster:
        _, period = measure(cluster, int(100_000 * scale), ["--regions us"])
    yield period.failures(f"With a p99 of {period.p99_ms():.0f} ms, a move to another region")


def home_thin(build: Build, scale: float) -> Iterator[Figure]:
    count = int(20_000 * scale)
    with sites(build, REGIONS[:2]) as cluster:
        cluster.wan.rate = THIN
        _, period = measure(cluster, count, ["--regions us"], rate=RATE / 20)
    yield period.failures(f"At 10 Mbit/s, with a p99 of {period.p99_ms():.0f} ms, a move")
    ratio = period.wan_bytes / (3 * count * VALUE)
    text = f"It sends {ratio:.1f} bytes over the WAN for each byte of the three copies"
    yield Figure(text, "at most two", ratio <= 2)
