"""Measures the return of disk space, small scans, and the cost of anti-entropy against targets.

Fails only on a wrong result. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

import functools
import os
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import annulet
import annulet.sync

from figures import Case, Figure, run_cases, spread
from harness import PATIENCE, Build, wait_for
from nodes import MIB, Nodes, cluster

VALUE_BYTES = 100
BATCH_KEYS = 1000
BATCHES_IN_FLIGHT = 4
# The default of `limits.repair_ms`.
REPAIR_SECONDS = 5
GRACE_SECONDS = 10
SCAN_ROUNDS = 31
PUT_ROUNDS = 9
PUT_SECONDS = 5


def write(nodes: Nodes, name: str, keys: Sequence[int], size: int | None, ttl: int = 0) -> None:
    """Puts incompressible values on all replicas. Without a size, it deletes the keys."""

    def write_batch(bucket: annulet.sync.Bucket, numbers: Sequence[int]) -> None:
        left = [key_of(number) for number in numbers]
        deadline = time.monotonic() + PATIENCE
        while left:
            if size is None:
                results = bucket.multi_delete(left, level="all")
            else:
                entries = [(key, os.urandom(size)) for key in left]
                results = bucket.multi_put(entries, ttl=ttl or None, level="all")
            failed = zip(left, results, strict=True)
            errors = {key: error for key, error in failed if isinstance(error, annulet.Error)}
            if errors and time.monotonic() > deadline:
                raise errors.popitem()[1]
            left = list(errors)

    step = min(BATCH_KEYS, MIB // (size or 1))
    batches = (keys[at : at + step] for at in range(0, len(keys), step))
    with (
        annulet.sync.connect(profile=nodes.profile, timeout=PATIENCE / 2) as client,
        ThreadPoolExecutor(BATCHES_IN_FLIGHT) as pool,
    ):
        list(pool.map(functools.partial(write_batch, client.bucket(name)), batches))


def key_of(number: int) -> str:
    return f"key-{number:012}"


def create(nodes: Nodes, name: str, *options: object) -> None:
    nodes.cli("bucket", "create", name, "--mode", "lww", *options)


def sizes(nodes: Nodes) -> list[int]:
    return [nodes.disk(node).files for node in nodes.all()]


def in_mib(values: Sequence[float]) -> str:
    return " / ".join(f"{value / MIB:,.1f}" for value in values) + " MiB"


def watch(nodes: Nodes, seconds: int) -> list[int]:
    """Waits while it prints the size of each node, and returns the last sizes."""
    began = time.monotonic()
    for elapsed in range(0, seconds + 1, 10):
        time.sleep(max(0, began + elapsed - time.monotonic()))
        files = sizes(nodes)
        allocated = [nodes.disk(node).allocated for node in nodes.all()]
        print(f"  {elapsed:3} s: files {in_mib(files)}, allocated {in_mib(allocated)}")
    return files


def dead_keys(build: Build, scale: float) -> Iterator[Figure]:
    """Half of the keys expire and half are deleted."""
    keys = range(round(400_000 * scale))
    with cluster(build) as nodes:
        # Nothing is purged during the load, so that all keys are on disk at the same time.
        create(nodes, "dead", "--grace", "1h")
        write(nodes, "dead", keys[::2], VALUE_BYTES, ttl=1)
        write(nodes, "dead", keys[1::2], VALUE_BYTES)
        write(nodes, "dead", keys[1::2], None)
        nodes.cli("bucket", "set", "dead", "--grace", f"{GRACE_SECONDS}s")
        left = max(watch(nodes, GRACE_SECONDS + 120)) / len(keys)
        purged = nodes.total("purged_records_total") / len(nodes.all())
    text = f"{len(keys):,} dead keys, {purged:,.0f} purged: {left:.1f} bytes a key remain"
    yield Figure(text, "under 10 bytes", left < 10)


def large_values(build: Build, scale: float) -> Iterator[Figure]:
    """Four of every five values are deleted, so that no file becomes garbage as a whole."""
    keys = range(round(16_384 * scale))
    with cluster(build) as nodes:
        create(nodes, "large")
        write(nodes, "large", keys, 64 << 10)
        before = sizes(nodes)
        write(nodes, "large", [key for key in keys if key % 5], None)
        after = watch(nodes, 90)
    freed = min(1 - now / then for now, then in zip(after, before, strict=True))
    text = f"80% of the large values deleted: {in_mib(before)} to {in_mib(after)}, {freed:.0%} free"
    yield Figure(text, "at least 50%", freed >= 0.5)


def buckets(build: Build, scale: float) -> Iterator[Figure]:
    """Comparison, a small scan and the deletion of a bucket, which share their records."""
    keys = range(round(1_000_000 * scale))
    # Without hints, only anti-entropy can repair a missed write.
    with cluster(build, limits="hint_bytes = 1\n") as nodes:
        create(nodes, "kept")
        write(nodes, "kept", keys, VALUE_BYTES)
        yield compare_equal(nodes, keys)
        yield compare_different(nodes, keys)
        # A clean stop empties the WAL, so that the size is that of the records.
        nodes.restart()
        without = sizes(nodes)
        create(nodes, "deleted")
        write(nodes, "deleted", keys, VALUE_BYTES)
        yield small_scan(build, nodes, 2 * len(keys))
        before = sizes(nodes)
        nodes.cli("bucket", "delete", "deleted", "--yes")
        after = watch(nodes, 60)
    freed = min((b - a) / (b - w) for w, b, a in zip(without, before, after, strict=True))
    text = (
        f"a bucket of {len(keys):,} records deleted: {in_mib(before)} to {in_mib(after)}, "
        f"{in_mib(without)} before it existed; {freed:.0%} of its space returned"
    )
    yield Figure(text, "at least 90%", freed >= 0.9)


def compare_equal(nodes: Nodes, keys: range) -> Figure:
    """Counts the bytes of all nodes while each compares all its ranges once with each peer."""
    intervals = 6
    # Comparisons that began during the load end first.
    time.sleep(3 * REPAIR_SECONDS)
    before = nodes.total("repair_bytes_total")
    time.sleep(intervals * REPAIR_SECONDS)
    moved = (nodes.total("repair_bytes_total") - before) / intervals
    text = f"comparing {len(keys):,} equal records: {moved / 1e3:,.1f} kB"
    return Figure(text, "under 100 kB", 0 < moved < 100e3)


def compare_different(nodes: Nodes, keys: range) -> Figure:
    """Counts the bytes of all nodes from the return of a node that missed 100 writes."""
    nodes.stop(3)
    with annulet.sync.connect(profile=nodes.profile) as client:
        for number in keys[:100]:
            client.bucket("kept").put(key_of(number), os.urandom(VALUE_BYTES))
    before = sum(nodes.metrics(node)["repair_bytes_total"] for node in (1, 2))
    began = time.monotonic()
    nodes.start(3)
    wait_for("100 repairs", lambda: nodes.metrics(3)["repair_records_total"] >= 100)
    seconds = time.monotonic() - began
    # The peers may still be looking at the same differences from their side.
    time.sleep(REPAIR_SECONDS)
    moved = nodes.total("repair_bytes_total") - before
    text = f"repairing 100 differences: {moved / 1e3:,.0f} kB, {seconds:.1f} s after the start"
    return Figure(text, "under 1 MB", moved < 1e6)


def small_scan(build: Build, crowded: Nodes, others: int) -> Figure:
    """Scans the same 100 keys in turn in the loaded cluster and in an otherwise empty one."""
    with cluster(build) as empty, ExitStack() as clients:
        times: dict[annulet.sync.Bucket, list[float]] = {}
        for nodes in (empty, crowded):
            create(nodes, "small")
            write(nodes, "small", range(100), VALUE_BYTES)
            client = clients.enter_context(annulet.sync.connect(profile=nodes.profile))
            times[client.bucket("small")] = []
        for _ in range(SCAN_ROUNDS):
            for bucket, seconds in times.items():
                began = time.perf_counter()
                found = sum(1 for _ in bucket.scan_entries())
                seconds.append(time.perf_counter() - began)
                assert found == 100, found
    alone, beside = (statistics.median(seconds) * 1e3 for seconds in times.values())
    text = (
        f"scan of 100 keys: {alone:.1f} ms alone, {beside:.1f} ms beside {others:,} records, "
        f"{beside / alone:.2f} times as long"
    )
    return Figure(text, "at most 2 times", beside <= 2 * alone)


def put_cost(build: Build, scale: float) -> Iterator[Figure]:
    """Compares puts with the released version, which has no fingerprints."""
    load = ("bench", "--workload", "put", "--bucket", "puts", "--concurrency", 256, "--warmup", 0)
    data = ("--keys", round(100_000 * scale), "--value-size", VALUE_BYTES)

    def measure(nodes: Nodes) -> tuple[float, float]:
        before = nodes.cpu_seconds()
        result = nodes.cli(*load, *data, "--no-load", "--seconds", PUT_SECONDS)
        cpu_us = (nodes.cpu_seconds() - before) / result["operations"] * 1e6
        return result["ops_per_second"], cpu_us

    rates, costs = [], []
    with cluster(Build.released("0.1.0")) as old, cluster(build) as new:
        for nodes in (old, new):
            # Both get the same client.
            nodes.build = build
            create(nodes, "puts")
            nodes.cli(*load, *data, "--seconds", 1)
        # A node maintains the fingerprints of a new bucket once it has scanned it.
        time.sleep(2 * REPAIR_SECONDS)
        for number in range(PUT_ROUNDS):
            results = {nodes: measure(nodes) for nodes in ((old, new), (new, old))[number % 2]}
            (old_rate, old_us), (new_rate, new_us) = results[old], results[new]
            print(
                f"  released and current: {old_rate:,.0f} and {new_rate:,.0f} puts a second, "
                f"{old_us:.1f} and {new_us:.1f} µs of server CPU time a put"
            )
            rates.append(new_rate / old_rate)
            costs.append(new_us / old_us)
    text = f"puts relative to the release: rate {spread(rates)}, server CPU time {spread(costs)}"
    yield Figure(text, "a rate of at least 0.9", statistics.median(rates) >= 0.9)


def memory(build: Build, scale: float) -> Iterator[Figure]:
    """Measures one node after clean restarts, which load the fingerprints and empty all else."""
    step = round(1_000_000 * scale)
    used = []
    with cluster(build, nodes=1) as nodes:
        config = nodes.config(1)
        lines = [line for line in config.read_text().splitlines() if "cache_bytes" not in line]
        config.write_text("\n".join([f"cache_bytes = {MIB}", *lines]))
        create(nodes, "keys", "--replicas", 1)
        for count in range(0, 4 * step, step):
            write(nodes, "keys", range(max(0, count - step), count), 1)
            nodes.restart()
            time.sleep(2 * REPAIR_SECONDS)
            used.append(nodes.anonymous_bytes(1))
    growth = (used[3] - used[1]) / (2 * step)
    text = (
        f"memory with 0, 1, 2 and 3 times {step:,} keys: {in_mib(used)}, "
        f"{growth:.2f} bytes for each key after the first {step:,}"
    )
    yield Figure(text, "under 1 byte", growth < 1)


CASES: dict[str, Case] = {
    "dead-keys": dead_keys,
    "large-values": large_values,
    "buckets": buckets,
    "put-cost": put_cost,
    "memory": memory,
}


if __name__ == "__main__":
    sys.exit(run_cases(CASES, __doc__))
