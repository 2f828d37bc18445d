"""Facts about the host and the source tree."""

from __future__ import annotations

import os
import platform
import re
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from compare.processes import BenchError, run
from harness import ROOT


@contextmanager
def work_directory(parent: Path) -> Iterator[Path]:
    """A temporary directory on a disk."""
    if sys.platform != "linux":
        raise BenchError("the benchmark needs Linux")
    parent.mkdir(parents=True, exist_ok=True)
    if _file_system(parent) in ("tmpfs", "ramfs"):
        raise BenchError(f"{parent} is in memory, where fsync is free: set BENCH_DIR to a disk")
    with tempfile.TemporaryDirectory(prefix="bench.", dir=parent) as directory:
        yield Path(directory)


def describe(work: Path) -> dict[str, Any]:
    model = re.search(r"(?m)^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text())
    memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return {
        "cpu": model[1] if model else platform.machine(),
        "cores": cores(),
        "memory_gib": round(memory_bytes / (1 << 30)),
        "kernel": platform.release(),
        "file_system": _file_system(work),
    }


def cores() -> int:
    return len(os.sched_getaffinity(0))


def commit() -> str:
    try:
        return run(["git", "describe", "--always", "--dirty", "--exclude=*"], cwd=ROOT).stdout[:-1]
    except (BenchError, OSError):
        return "unknown"


def busy_percent(seconds: float) -> float:
    """How busy all cores are during the given time."""

    def ticks() -> tuple[int, int]:
        # user, nice, system, idle, iowait, irq, softirq, steal
        fields = list(map(int, Path("/proc/stat").read_text().split()[1:9]))
        return sum(fields), fields[3] + fields[4]

    total_before, idle_before = ticks()
    time.sleep(seconds)
    total, idle = ticks()
    return 100 * (1 - (idle - idle_before) / (total - total_before))


def resident_mib(pid: int) -> float:
    found = re.search(r"VmRSS:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    if not found:
        raise BenchError(f"cannot read the memory of process {pid}, which has exited")
    return int(found[1]) / 1024


def _file_system(directory: Path) -> str:
    return run(["df", "--output=fstype", directory]).stdout.split()[-1]
