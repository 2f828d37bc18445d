"""The figures of one event, and their targets."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from figures import Figure

CONTROLS = ("rest", "busy")
P999_MS_MAX = 100
RESIZE_SECONDS_MAX = 15


@dataclass(frozen=True)
class Run:
    """One measurement of an event. Its samples are milliseconds, by kind."""

    seconds: float
    bulk_bytes: float
    samples: Mapping[str, Sequence[float]]


def percentile(runs: Sequence[Run], kind: str, share: float) -> float:
    """The median of the runs' percentiles."""
    each = (sorted(run.samples[kind]) or [float("inf")] for run in runs)
    return median(times[int((len(times) - 1) * share)] for times in each)


def describe(runs: Sequence[Run]) -> str:
    def times(kind: str) -> str:
        return "/".join(f"{percentile(runs, kind, share):.1f}" for share in (0.5, 0.99, 0.999))

    seconds = median(run.seconds for run in runs)
    rate = median(run.bulk_bytes / run.seconds for run in runs) / 1e6
    kinds = (f"{kind} {times(kind):18}" for kind in ("put", "get", "sync"))
    return f"{seconds:3.0f} s {rate:5.1f} MB/s  {' '.join(kinds)}".rstrip()


def figures(name: str, runs: Sequence[Run], busy: Sequence[Run]) -> Iterator[Figure]:
    lost, failed = (sum(len(run.samples[kind]) for run in runs) for kind in ("lost", "failed"))
    if lost:
        yield Figure(f"  {lost} sessions were lost", "none", False, is_required=True)
    if failed:
        yield Figure(f"  {failed} calls failed", "none", False)
    if name in CONTROLS:
        return
    p99, p999 = (percentile(runs, "put", share) for share in (0.99, 0.999))
    if busy:
        # A strong put needs two syncs.
        most = 2 * max(percentile(busy, "put", 0.99), percentile(runs, "sync", 0.99))
        yield Figure(f"  put p99: {p99:.0f} ms", f"{most:.0f} ms", p99 <= most)
    most = max(P999_MS_MAX, 2 * percentile(runs, "sync", 0.999))
    yield Figure(f"  put p99.9: {p999:.0f} ms", f"{most:.0f} ms", p999 <= most)
    if name in ("join", "leave"):
        seconds = median(run.seconds for run in runs)
        is_met = seconds <= RESIZE_SECONDS_MAX
        yield Figure(f"  time: {seconds:.0f} s", f"{RESIZE_SECONDS_MAX} s", is_met)
