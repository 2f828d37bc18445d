"""The CPU time of a load generator and of the servers that it loads."""

from __future__ import annotations

import ctypes
import os
import resource
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from compare.processes import BenchError

LIBC = ctypes.CDLL(None)


class Usage(NamedTuple):
    """CPU seconds."""

    client: float
    servers: float
    writers: float

    def since(self, earlier: Usage) -> Usage:
        return Usage(*(now - then for now, then in zip(self, earlier, strict=True)))


class Meter:
    """Follows one run of a client. No other child process may be reaped in the meantime."""

    def __init__(self, servers: list[int]) -> None:
        self._servers = servers
        self._writers = [thread for pid in servers for thread in _writer_threads(pid)]
        self._timeline: list[tuple[float, Usage]] = []
        self.record()

    @property
    def has_writers(self) -> bool:
        return bool(self._writers)

    def record(self, running_client: int | None = None) -> None:
        self._timeline.append((time.monotonic(), self._read(running_client)))

    def total(self) -> Usage:
        """The usage from the meter's creation until now, when the client has exited."""
        return self._read(None).since(self._timeline[0][1])

    def last(self, seconds: float) -> Usage:
        """The usage in the given time before the latest record."""
        end, usage = self._timeline[-1]
        return usage.since(interpolate(self._timeline, end - seconds))

    def _read(self, running_client: int | None) -> Usage:
        exited = resource.getrusage(resource.RUSAGE_CHILDREN)
        client = exited.ru_utime + exited.ru_stime
        if running_client:
            client += process_seconds(running_client)
        servers = sum(map(process_seconds, self._servers))
        writers_ns = sum(int((t / "schedstat").read_text().split()[0]) for t in self._writers)
        return Usage(client, servers, writers_ns / 1e9)


def interpolate(timeline: list[tuple[float, Usage]], moment: float) -> Usage:
    for (start, before), (end, after) in pairwise(timeline):
        if start <= moment < end:
            share = (moment - start) / (end - start)
            return Usage(*(a + (b - a) * share for a, b in zip(before, after, strict=True)))
    return timeline[0 if moment < timeline[0][0] else -1][1]


def process_seconds(pid: int) -> float:
    """The CPU time of all threads of a process, and of the children that it has reaped."""
    clock = ctypes.c_int()
    if failure := LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise BenchError(f"cannot read the CPU time of process {pid}: {os.strerror(failure)}")
    # Valkey rewrites its log in a child process, whose time the kernel reports only in ticks.
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    children = (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
    return time.clock_gettime(clock.value) + children


def _writer_threads(pid: int) -> list[Path]:
    found = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        # Other threads can exit at any time.
        with suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "comm").read_text().startswith("writer"):
                found.append(thread)
    return found
