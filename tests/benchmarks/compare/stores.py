"""What the benchmark needs from a running store, and Annulet's implementation of it."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from compare.cpu import Meter, process_seconds
from compare.machine import resident_mib
from compare.processes import COMMAND_SECONDS, BenchError, run, spawn
from compare.results import Sample, Tuning
from compare.rows import DataSet, Row
from harness import Build
from nodes import cluster

Report = dict[str, Any]
Watch = Callable[[int], None]

WARMUP_MS = 500
LOAD_SECONDS_MAX = 3600
# Servers count as idle when they use less than this share of a core during one interval.
IDLE_SHARE = 0.2
IDLE_INTERVAL_SECONDS = 0.1
SETTLE_SECONDS_MAX = 5
IDLE_CLIENT_SECONDS = 3


class Store(ABC):
    """A running cluster."""

    def __init__(self, data: DataSet) -> None:
        self.data = data

    @abstractmethod
    def pids(self) -> list[int]:
        """The server processes."""

    @abstractmethod
    def load(self, rows: list[Row]) -> None:
        """Stores the keys that the rows use."""

    @abstractmethod
    def generate(
        self, row: Row, seconds: int, tuning: Tuning | None, rate: int | None, watch: Watch
    ) -> Report:
        """Runs the load generator, and returns a report like that of `annulet bench --json`."""

    def configure(self, row: Row, tuning: Tuning | None) -> None:
        """Changes the servers' settings for a row."""
        return

    def is_busy(self) -> bool:
        """Whether there is background work that the servers' CPU time does not show."""
        return False

    def check(self) -> None:
        """Fails if the cluster is no longer the one that is to be measured."""
        return

    def cpu_seconds(self) -> float:
        return sum(map(process_seconds, self.pids()))

    def settle(self, seconds_max: float = SETTLE_SECONDS_MAX) -> None:
        """Waits for replication, flushes and compactions, which would disturb the next row."""
        deadline = time.monotonic() + seconds_max
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(IDLE_INTERVAL_SECONDS)
            share = (self.cpu_seconds() - before) / IDLE_INTERVAL_SECONDS
            if share < IDLE_SHARE and not self.is_busy():
                return

    def measure(
        self, row: Row, seconds: int, tuning: Tuning | None = None, rate: int | None = None
    ) -> Sample:
        """Measures a row once. A failure is recorded in the sample."""
        try:
            self.configure(row, tuning)
            meter = Meter(self.pids())
            report = self.generate(row, seconds, tuning, rate, meter.record)
            meter.record()
            self.settle()
            self.check()
            sample = sample_of(report)
            if not row.is_blocking:
                _add_cpu(sample, row, meter)
        except (BenchError, OSError) as error:
            sample = Sample(problem=str(error))
        sample.tuning = tuning
        return sample


class Annulet(Store):
    def __init__(self, data: DataSet, build: Build, work: Path, stack: ExitStack) -> None:
        super().__init__(data)
        self.build = build
        self.nodes = stack.enter_context(
            cluster(build, data.nodes, cache_bytes=data.cache_bytes, parent=work, zones=data.zones)
        )
        # A node only warns of an unknown variable, so a misspelt setting would go unnoticed.
        log = self.nodes.config(1).with_suffix(".err").read_text()
        if unknown := [name for name, _ in build.variables if name in log]:
            raise BenchError(f"the nodes ignore {', '.join(unknown)}: correct NODE_SETTINGS")

    def pids(self) -> list[int]:
        return self.nodes.pids()

    def load(self, rows: list[Row]) -> None:
        for bucket in sorted({row.bucket for row in rows}):
            if bucket in ("strong", "siblings"):
                self.nodes.cli("bucket", "create", bucket, "--mode", bucket)
            options = ["--workload", "get", "--bucket", bucket, "--keys", self.data.keys]
            command = self._command(*options, "--warmup", 0, "--seconds", "10ms")
            run(command, LOAD_SECONDS_MAX, env=self.build.env(self.nodes.profile))

    def generate(
        self, row: Row, seconds: int, tuning: Tuning | None, rate: int | None, watch: Watch
    ) -> Report:
        command = self._command("--workload", row.workload, "--bucket", row.bucket)
        command += ["--concurrency", row.callers // row.batch]
        command += ["--seconds", seconds, "--warmup", f"{WARMUP_MS}ms"]
        # A client remembers a limited number of the keys that it has written.
        keys = [self.data.keys // 5] if row.rewrites else [self.data.keys, "--no-load"]
        command += ["--keys", *keys]
        command += ["--level", row.level] if row.level else []
        command += ["--batch", row.batch] if row.batch > 1 else []
        command += ["--rate", rate] if rate else []
        env = self.build.env(self.nodes.profile)
        return parse_report(run(command, seconds + COMMAND_SECONDS, watch, env=env))

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stops the nodes, whose sweeps and compactions would take CPU time from another store."""
        try:
            for pid in self.pids():
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in self.pids():
                os.kill(pid, signal.SIGCONT)
        self.settle()

    def server_resident_mib(self) -> float:
        return max(map(resident_mib, self.pids()))

    def idle_client_resident_mib(self) -> float:
        """The memory of a client that reads from every node once a second."""
        command = self._command("--workload", "get", "--level", "all", "--rate", 1)
        command += ["--concurrency", 1, "--keys", 1, "--seconds", 2 * IDLE_CLIENT_SECONDS]
        env = self.build.env(self.nodes.profile)
        with spawn(command, stdout=subprocess.DEVNULL, env=env) as client:
            time.sleep(IDLE_CLIENT_SECONDS)
            return resident_mib(client.pid)

    def _command(self, *options: object) -> list[object]:
        size = self.data.value_size
        return [self.build.binary, "bench", "--json", "--value-size", size, *options]


def find_build(directory: Path) -> Build:
    binary = directory / "annulet"
    if not binary.is_file():
        raise BenchError(f"{binary} does not exist: run the benchmark with make, or fix BIN_DIR")
    return Build(binary)


def with_settings(build: Build, settings: dict[str, str]) -> Build:
    """A build whose nodes get these settings, which override their configuration files."""
    names = (f"ANNULET_SERVER_{name.upper().replace('.', '_')}" for name in settings)
    return replace(build, variables=tuple(zip(names, settings.values(), strict=True)))


def parse_report(done: subprocess.CompletedProcess[str]) -> Report:
    try:
        report: Report = json.loads(done.stdout)
    except ValueError as error:
        raise BenchError(f"the load generator printed no report: {done.stdout!r}") from error
    if report.get("errors"):
        report.setdefault("first_errors", done.stderr.strip())
    return report


def sample_of(report: Report) -> Sample:
    return Sample(
        rate=report["ops_per_second"],
        seconds=report["seconds"],
        p50_us=report["p50_us"],
        p99_us=report["p99_us"],
        p999_us=report.get("p999_us"),
        problem="; ".join(_problems(report)) or None,
        report=report,
        **report.get("per_call", {}),
    )


def _problems(report: Report) -> Iterable[str]:
    if not report["operations"]:
        yield "no operation succeeded"
    if report["errors"]:
        yield f"{report['errors']:,} errors ({report.get('first_errors', 'no details')})"
    if report.get("not_found"):
        yield f"{report['not_found']:,} reads found no value"
    if report.get("unstarted"):
        yield f"{report['unstarted']:,} operations of the open loop never began"


def _add_cpu(sample: Sample, row: Row, meter: Meter) -> None:
    report = sample.report
    if not report["operations"]:
        return
    # The whole run can be divided only if the report counts all of its operations. These clients
    # first store every key, or read the context of every key.
    prepares = row.rewrites or row.bucket == "siblings"
    sample.cpu_estimated = prepares or "warmup_operations" not in report
    if sample.cpu_estimated:
        usage, operations = meter.last(report["seconds"]), report["operations"]
    else:
        usage, operations = meter.total(), report["operations"] + report["warmup_operations"]
    sample.client_cpu_us, sample.server_cpu_us, writers = (s / operations * 1e6 for s in usage)
    sample.writer_cpu_us = writers if meter.has_writers else None
