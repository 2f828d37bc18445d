"""The kinds of call, their figures beside a fault, and the targets."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from compare.stores import Report, sample_of
from faults.injection import OWN_ZONE
from figures import Figure, spread


@dataclass(frozen=True)
class Call:
    bucket: str
    workload: str
    batch: int = 1


CALLS = {
    "get": Call("default", "get"),
    "put": Call("default", "put"),
    "strong get": Call("strong", "get"),
    "strong put": Call("strong", "put"),
    "siblings put": Call("siblings", "put"),
    "batched get": Call("default", "get", 100),
    "batched put": Call("default", "put", 100),
}
PACED = [name for name, call in CALLS.items() if call.batch == 1]

SHARE_MIN = 0.8
# The exceptions, by fault and call. The assignment of a sibling's dot is never hedged.
SHARES_MIN = {
    ("stopped", "put"): 0.9,
    ("killed", "put"): 0.9,
    ("stuttering", "siblings put"): 0,
    ("lossy", "siblings put"): 0,
}
P99_MS_MAX = 10
OWN_ZONE_GET_MS_MAX = 1


@dataclass(frozen=True)
class Run:
    """The reports of `annulet bench` on one cluster, by call."""

    # At full speed, before and during the fault.
    healthy: Mapping[str, Report]
    faulty: Mapping[str, Report]
    # At a fixed rate, while the fault begins.
    paced: Mapping[str, Report]
    # False if a paced load may still have been warming up when the fault began.
    covers_onset: bool = True


def shares(runs: Sequence[Run], call: str) -> list[float]:
    return [r.faulty[call]["ops_per_second"] / r.healthy[call]["ops_per_second"] for r in runs]


def latency_ms(runs: Sequence[Run], call: str, statistic: str) -> float:
    return float(median(run.paced[call][f"{statistic}_us"] for run in runs) / 1000)


def describe(runs: Sequence[Run]) -> Iterator[str]:
    yield f"  {'':12} {'healthy/s':>10}  {'share of healthy':20}  paced p50/p99/max in ms"
    for call in CALLS:
        rate = median(run.healthy[call]["ops_per_second"] for run in runs)
        statistics = ("p50", "p99", "max") if call in PACED else ()
        times = "/".join(f"{latency_ms(runs, call, name):.1f}" for name in statistics)
        yield f"  {call:12} {rate:10,.0f}  {spread(shares(runs, call)):20}  {times}".rstrip()


def figures(fault: str, runs: Sequence[Run]) -> Iterator[Figure]:
    for run in runs:
        yield from failures(run)
    if fault == "healthy":
        return
    for call in CALLS:
        share, least = median(shares(runs, call)), SHARES_MIN.get((fault, call), SHARE_MIN)
        yield Figure(f"  {call}: {share:.2f} of the healthy rate", f"{least}", share >= least)
        if call in PACED and CALLS[call].bucket != "siblings":
            ms = latency_ms(runs, call, "p99")
            yield Figure(f"  {call} p99: {ms:.1f} ms", f"{P99_MS_MAX} ms", ms <= P99_MS_MAX)
    if fault == OWN_ZONE:
        ms, most = latency_ms(runs, "get", "p50"), OWN_ZONE_GET_MS_MAX
        yield Figure(f"  get p50: {ms:.1f} ms", f"{most} ms", ms <= most)


def failures(run: Run) -> Iterator[Figure]:
    """The failures of every run count, although a median would hide them."""
    for phase, reports in (("healthy", run.healthy), ("faulty", run.faulty), ("paced", run.paced)):
        for call, report in reports.items():
            if problem := sample_of(report).problem:
                is_lost = bool(report["not_found"])
                yield Figure(f"  {call}, {phase}: {problem}", "none", False, is_required=is_lost)
    if not run.covers_onset:
        yield Figure(
            "  a paced load ran late, and may have missed the fault's onset", "none", False
        )
