"""Rates of cold gets and overwrites, beside Kvrocks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from cold.stores import SECONDS, SETTLE_SECONDS_MAX, ColdAnnulet, ColdKvrocks, data_set, workspace
from compare.stores import WARMUP_MS
from figures import Figure, spread
from harness import Build

ROUNDS = 3


class Load(NamedTuple):
    workload: str
    callers: int
    disk: str
    # The lowest ratio of Annulet's rate to Kvrocks's.
    target: float | None = None


SMALL = [
    Load("get", 64, "local", 1.5),
    Load("get", 1, "local", 0.95),
    Load("get", 64, "slow", 1.5),
    Load("get", 1, "slow", 0.95),
    Load("put", 64, "slow", 0.8),
    Load("put", 64, "local", 0.9),
]
LARGE = [load._replace(target=None) for load in SMALL]


def measure(build: Build, scale: float, value_bytes: int, loads: list[Load]) -> Iterator[Figure]:
    data = data_set(scale, value_bytes)
    with workspace() as (disks, stack):
        annulet = ColdAnnulet(data, build, disks, stack)
        kvrocks = ColdKvrocks(data, build, disks, stack)
        annulet.fill()
        kvrocks.fill()
        reads_per_call: list[float] = []
        failed: Counter[Load] = Counter()

        def rate(store: ColdAnnulet | ColdKvrocks, load: Load) -> float:
            with disks.use(load.disk):
                before = disks.reads()
                bench = annulet.saturate if store is annulet else kvrocks.bench
                report = bench(load.workload, load.callers)
                failed[load] += report["errors"]
                calls = report["ops_per_second"] * (SECONDS + WARMUP_MS / 1000)
                if store is annulet:
                    reads_per_call.append((disks.reads() - before) / calls)
            store.settle(SETTLE_SECONDS_MAX)
            return float(report["ops_per_second"])

        annulet.settle(SETTLE_SECONDS_MAX)
        kvrocks.settle(SETTLE_SECONDS_MAX)
        for load in loads:
            probed = {}
            with annulet.paused():
                for workers in kvrocks.WORKERS_PROBED if load.callers > 1 else ():
                    kvrocks.set_workers(workers)
                    probed[rate(kvrocks, load)] = workers
            workers = probed[max(probed)] if probed else kvrocks.WORKERS_DEFAULT
            kvrocks.set_workers(workers)
            ours, theirs = [], []
            for _ in range(ROUNDS):
                ours.append(rate(annulet, load))
                with annulet.paused():
                    theirs.append(rate(kvrocks, load))
            ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
            text = (
                f"  {load.workload}, {load.callers} at a time, {load.disk} disk: "
                f"{median(ours):,.0f}/s against {median(theirs):,.0f}/s with {workers} workers, "
                f"ratio {spread(ratios)}; {median(reads_per_call[-ROUNDS:]):.1f} reads a call"
            )
            if load.target:
                yield Figure(text, f"at least {load.target}", median(ratios) >= load.target)
            else:
                print(text)
            if failed[load]:
                yield Figure(f"  {failed[load]:,} of those calls to Annulet failed", "none", False)
