"""The samples of a run, as stored in results.json."""

from __future__ import annotations

import json
import statistics
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from compare.options import Settings
from compare.processes import BenchError


@dataclass
class Sample:
    """One row in one round. A figure that was not measured is None."""

    rate: float | None = None
    seconds: float | None = None
    p50_us: float | None = None
    p99_us: float | None = None
    p999_us: float | None = None
    # CPU time per operation. The servers' figure includes that of their writer threads.
    client_cpu_us: float | None = None
    server_cpu_us: float | None = None
    writer_cpu_us: float | None = None
    cpu_estimated: bool = False
    # System calls and context switches per operation, in the blocking suite.
    client_syscalls: float | None = None
    server_syscalls: float | None = None
    client_switches: float | None = None
    server_switches: float | None = None
    # Why the figures cannot be trusted.
    problem: str | None = None
    tuning: Tuning | None = None
    # The load generator's own output.
    report: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Tuning:
    """How a peer is run for one row."""

    connections: int = 1
    # Valkey's I/O threads or Kvrocks's workers. None is the store's default.
    threads: int | None = None


@dataclass
class Results:
    settings: Settings
    date: str
    commit: str
    machine: dict[str, Any]
    versions: dict[str, str] = field(default_factory=dict)
    # By row name, in the order of the rounds.
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    # By a description of everything that the outcome depends on.
    probes: dict[str, list[Sample]] = field(default_factory=dict)
    resident_mib: dict[str, float] = field(default_factory=dict)
    idle_cpu_percent: dict[str, float] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    def problems(self, name: str) -> list[str]:
        rounds = enumerate(self.samples[name], 1)
        return [f"round {number}: {sample.problem}" for number, sample in rounds if sample.problem]

    def spread(self, name: str, figure: str) -> Spread | None:
        return Spread.of(getattr(sample, figure) for sample in self.samples[name])

    def save(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_suffix(".partial")
        partial.write_text(json.dumps(asdict(self), indent=1) + "\n")
        partial.replace(path)

    @staticmethod
    def load(path: Path) -> Results:
        try:
            fields = json.loads(path.read_text())
            fields["settings"] = Settings(**fields["settings"])
            for table in (fields["samples"], fields["probes"]):
                table.update({name: list(map(_sample, found)) for name, found in table.items()})
            return Results(**fields)
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            message = f"cannot read the results in {path}: {error}; `make bench` writes them"
            raise BenchError(message) from error


@dataclass(frozen=True)
class Spread:
    """The median and range of a figure over the rounds."""

    median: float
    least: float
    most: float

    @staticmethod
    def of(values: Iterable[float | None]) -> Spread | None:
        known = [value for value in values if value is not None]
        return Spread(statistics.median(known), min(known), max(known)) if known else None


def _sample(fields: dict[str, Any]) -> Sample:
    fields = dict(fields)
    fields["tuning"] = fields["tuning"] and Tuning(**fields["tuning"])
    return Sample(**fields)
