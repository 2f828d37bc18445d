"""Writes ten times the limit of an evicting bucket, beside a bucket of sessions."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass

import annulet
import annulet.sync

from cache.servers import bench
from compare.processes import BenchError
from figures import Figure
from harness import Build
from nodes import MIB, Nodes, cluster

# Almost every put is an insert. With more keys, `annulet bench` takes seconds to start.
KEYS = 20_000_000
# Disk use rises and falls with the reclaim passes, which are up to 30 s apart. Each third of the
# run must include one.
SECONDS = 135
PEAK_SECONDS = 2.5
# Callers and keys per call.
SHAPES = ((256, 1), (8, 64))
# With the default of five minutes, no header would be purged during the run.
GRACE = "10s"
SAMPLE_SECONDS = 0.5
SESSIONS = 1000
PERIODS_SHOWN = 10


@dataclass(frozen=True)
class Sample:
    """The highest values among the nodes."""

    seconds: float
    share_of_limit: float
    disk_bytes: int
    headers: float


class Observer:
    """Samples the nodes, and adds a session with each sample."""

    def __init__(self, nodes: Nodes, bucket: annulet.sync.Bucket) -> None:
        self.nodes, self.bucket = nodes, bucket
        self.sessions: dict[str, bytes] = {}
        self.failed_sessions = 0
        self.samples: list[Sample] = []
        self._add_sessions(SESSIONS)
        self.began = time.monotonic()

    def sample(self, _pid: int) -> None:
        seconds, nodes = time.monotonic() - self.began, self.nodes
        if seconds < (len(self.samples) + 1) * SAMPLE_SECONDS:
            return
        # A node reports a new bucket only once it has counted its records.
        metrics = [nodes.bucket_metrics(node, "pages") for node in nodes.all()]
        metrics = [one for one in metrics if one.get("limit_bytes")]
        share = max((one["used_bytes"] / one["limit_bytes"] for one in metrics), default=0)
        headers = max((one["headers"] for one in metrics), default=0)
        disk = max(nodes.disk(node).files for node in nodes.all())
        self.samples.append(Sample(seconds, share, disk, headers))
        self._add_sessions(1)

    def lost_sessions(self) -> int:
        found = self.bucket.multi_get(list(self.sessions))
        values = (entry.value if isinstance(entry, annulet.Entry) else None for entry in found)
        return sum(a != b for a, b in zip(values, self.sessions.values(), strict=True))

    def _add_sessions(self, count: int) -> None:
        new = {os.urandom(16).hex(): os.urandom(1024) for _ in range(count)}
        for key, result in zip(new, self.bucket.multi_put(new, ttl=3600), strict=True):
            if isinstance(result, annulet.Error):
                self.failed_sessions += 1
            else:
                self.sessions[key] = new[key]


def measure(build: Build, scale: float, *, value_bytes: int) -> Iterator[Figure]:
    peak, load = find_peak(build, value_bytes)
    seconds, rate = max(SECONDS * scale, 3), round(peak / 2)
    limit = round(rate * seconds * value_bytes / 10)
    print(f"  limit {limit / MIB:,.0f} MiB, {rate:,} puts a second for {seconds:.0f} s")
    with cluster(build) as nodes:
        nodes.await_feature_level(build)
        nodes.cli("bucket", "create", "pages", "--cache", limit, "--grace", GRACE)
        nodes.cli("bucket", "create", "logins", "--mode", "strong")
        with annulet.sync.connect(profile=nodes.profile) as client:
            observer = Observer(nodes, client.bucket("logins"))
            report = bench(nodes, seconds, load | {"rate": rate}, observer.sample)
            lost = observer.lost_sessions()
    yield from space_figures(observer.samples, limit)
    times, reached = report["operations"] * value_bytes / limit, report["ops_per_second"] / peak
    text = f"{times:.1f} times the limit written at {reached:.0%} of the peak rate"
    text += f", p99 {report['p99_us'] / 1e3:,.0f} ms"
    yield Figure(text, "10 times at 50%", times >= 9.9 and reached >= 0.49)
    text = f"{report['errors']:,} writes failed {report['first_errors'] or ''}".strip()
    yield Figure(text, "none", not report["errors"])
    text = f"{len(observer.sessions):,} sessions: {lost} lost"
    yield Figure(text, "none", not lost, is_required=True)
    yield Figure(f"{observer.failed_sessions} logins failed", "none", not observer.failed_sessions)


def find_peak(build: Build, value_bytes: int) -> tuple[float, dict[str, object]]:
    """The highest rate of puts into a cache that is far from its limit, and its load options."""
    results = []
    with cluster(build) as nodes:
        nodes.await_feature_level(build)
        nodes.cli("bucket", "create", "pages", "--cache", 1 << 50)
        for callers, batch in SHAPES:
            load: dict[str, object] = {"workload": "put", "bucket": "pages", "keys": KEYS}
            load |= {"value-size": value_bytes, "concurrency": callers, "batch": batch}
            rate = bench(nodes, PEAK_SECONDS, load | {"warmup": 0.5})["ops_per_second"]
            print(f"  peak with {callers} callers and batches of {batch}: {rate:,.0f} a second")
            results.append((rate, load))
    return max(results, key=lambda result: result[0])


def space_figures(samples: list[Sample], limit: int) -> Iterator[Figure]:
    if len(samples) < 3:
        raise BenchError("the run was too short to sample: raise --scale")
    step = -(-len(samples) // PERIODS_SHOWN)
    for period in (samples[at : at + step] for at in range(0, len(samples), step)):
        print(
            f"  until {period[-1].seconds:3.0f} s: "
            f"live {max(one.share_of_limit for one in period):4.0%} of the limit, "
            f"disk {max(one.disk_bytes for one in period) / MIB:,.0f} MiB, "
            f"{period[-1].headers:,.0f} headers"
        )
    live = max(one.share_of_limit for one in samples)
    yield Figure(f"live bytes peaked at {live:.0%} of the limit", "at most 125%", 0 < live <= 1.25)
    cut = len(samples) * 2 // 3
    early, late = (max(one.disk_bytes for one in part) for part in (samples[:cut], samples[cut:]))
    text = (
        f"disk use peaked at {early / limit:.1f} times the limit in the first two thirds, "
        f"and at {late / limit:.1f} in the last"
    )
    # Steady growth would add 50%.
    yield Figure(text, "at most 15% more", late <= 1.15 * early)
    before, last = (max(one.headers for one in part) for part in (samples[:cut], samples[cut:]))
    text = f"headers peaked at {before:,.0f} in the first two thirds, and {last:,.0f} in the last"
    yield Figure(text, "at most 15% more", last <= 1.15 * before)
