"""Measures the time and peak memory of backup, verify and restore, with incompressible values.

The largest size needs about 2.5 times as much free disk: the bucket has one replica, and the source
cluster is deleted before the restore. ANNULET_BIN names the binary, and BENCH_DIR the disk.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import tempfile
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import annulet
import annulet.sync

from harness import PATIENCE, ROOT, Build
from nodes import MIB, Nodes, cluster

MB = 1_000_000
BUCKET = "measured"
BATCHES_IN_FLIGHT = 4
SAMPLE_SECONDS = 0.02
# From the smallest size to the largest, the most that these may grow.
MEMORY_GROWTH_MAX = 1.5
TIME_PER_BYTE_GROWTH_MAX = 1.5
# Fixed costs dominate a smaller run.
JUDGED_MB_MIN = 1000


@dataclass(frozen=True)
class Cost:
    seconds: float
    peak_bytes: int


def fill(nodes: Nodes, keys: int, value_bytes: int) -> int:
    """Writes random values, and returns the sum of their checksums."""

    def write(numbers: range) -> int:
        entries = [(b"key-%012d" % number, os.urandom(value_bytes)) for number in numbers]
        checksum = sum(zlib.crc32(value, zlib.crc32(key)) for key, value in entries)
        deadline = time.monotonic() + 5 * PATIENCE
        while entries:
            results = zip(entries, bucket.multi_put(entries, raise_on_error=False), strict=True)
            failed = [(entry, error) for entry, error in results if isinstance(error, Exception)]
            if failed and time.monotonic() > deadline:
                raise failed[0][1]
            entries = [entry for entry, _ in failed]
        return checksum

    nodes.cli("bucket", "create", BUCKET, "--mode", "lww", "--replicas", 1)
    step = max(1, min(1000, MIB // value_bytes))
    with (
        annulet.sync.connect(profile=nodes.profile, timeout=PATIENCE) as client,
        ThreadPoolExecutor(BATCHES_IN_FLIGHT) as pool,
    ):
        bucket = client.bucket(BUCKET)
        return sum(pool.map(write, (range(keys)[at : at + step] for at in range(0, keys, step))))


def checksum_of(nodes: Nodes) -> int:
    with annulet.sync.connect(profile=nodes.profile, timeout=PATIENCE) as client:
        entries = client.bucket(BUCKET).scan_entries()
        return sum(zlib.crc32(entry.value or b"", zlib.crc32(entry.key)) for entry in entries)


def measure(build: Build, profile: Path | None, keys: int, *args: object) -> Cost:
    """Runs a command. `ru_maxrss` would include the memory of this process, so it reads VmHWM."""
    started, peak_kib = time.monotonic(), 0
    command = build.command("--json", *args)
    with subprocess.Popen(command, env=build.env(profile), stdout=subprocess.PIPE) as process:
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text()
            peak_kib = max([peak_kib, *map(int, re.findall(r"VmHWM:\s*(\d+)", status))])
            time.sleep(SAMPLE_SECONDS)
        seconds = time.monotonic() - started
        output, _ = process.communicate()
    assert process.returncode == 0, f"{args[0]} failed"
    assert json.loads(output)["keys"] == keys, output
    return Cost(seconds, peak_kib << 10)


def run(build: Build, megabytes: int, value_bytes: int) -> dict[str, Cost]:
    keys = megabytes * MB // value_bytes
    parent = Path(os.environ.get("BENCH_DIR") or ROOT / "target")
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bench.", dir=parent) as backup:
        with cluster(build) as source:
            checksum = fill(source, keys, value_bytes)
            costs = {"backup": measure(build, source.profile, keys, "backup", backup)}
        costs["verify"] = measure(build, None, keys, "backup", "verify", backup)
        with cluster(build) as target:
            costs["restore"] = measure(build, target.profile, keys, "restore", backup)
            assert checksum_of(target) == checksum, "the restored contents differ"
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sizes", nargs="*", type=int, help="in MB; 1000 and 10000 by default")
    parser.add_argument("--value-bytes", type=int, default=4000, help="4000 by default")
    options = parser.parse_args()
    sizes = sorted(options.sizes or [1000, 10_000])
    if sizes[0] < 1 or not 1 <= options.value_bytes <= MB:
        parser.error(f"sizes must be positive, and --value-bytes at most {MB}")
    results = []
    for size in sizes:
        results.append(run(Build.current(), size, options.value_bytes))
        for name, cost in results[-1].items():
            speed, peak = size / cost.seconds, cost.peak_bytes / MIB
            print(f"{size} MB, {name}: {cost.seconds:.1f} s, {speed:.0f} MB/s, peak {peak:.0f} MiB")
    if len(sizes) > 1 and sizes[0] >= JUDGED_MB_MIN:
        for name, first in results[0].items():
            last = results[-1][name]
            memory = last.peak_bytes / first.peak_bytes
            pace = (last.seconds / sizes[-1]) / (first.seconds / sizes[0])
            met = memory <= MEMORY_GROWTH_MAX and pace <= TIME_PER_BYTE_GROWTH_MAX
            print(
                f"{name}: memory x{memory:.2f}, time per byte x{pace:.2f} (targets: at most "
                f"x{MEMORY_GROWTH_MAX} and x{TIME_PER_BYTE_GROWTH_MAX}; "
                f"{'met' if met else 'MISSED'})"
            )


if __name__ == "__main__":
    main()
