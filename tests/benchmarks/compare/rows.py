"""The rows of the benchmark: which store does what, on which data."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, replace
from functools import partial

from compare.options import Settings

KIB = 1 << 10
MIB = 1 << 20
BATCH_KEYS = 64
BLOCKING_PROCESSES = (1, 8)
BLOCKING_KEYS = 10_000
# Operations a second.
LIGHT_LOAD = 1_000
LARGE_VALUE_CALLERS = 8
LARGE_VALUE_KEYS = 100
# Records of 1 KiB at a scale of 1.
FEW_RECORDS = 500_000
MANY_RECORDS = 5_000_000
LARGE_DATA_CACHE_BYTES = 256 * MIB


@dataclass(frozen=True)
class DataSet:
    """The contents of a cluster. Rows with the same store and data set share a cluster."""

    suite: str
    keys: int
    value_size: int
    nodes: int = 3
    # Annulet's cache per node. Without it, the nodes share an eighth of the machine's memory.
    cache_bytes: int | None = None
    # The zones of Annulet's nodes, which take them in turn.
    zones: tuple[str, ...] = ()


@dataclass(frozen=True)
class Row:
    data: DataSet
    # Operations in flight. A batched or pipelined row sends several of them per call.
    callers: int
    store: str
    # The first word is the load generator's workload.
    operation: str
    bucket: str = "default"
    level: str | None = None
    batch: int = 1
    # The client stores the keys itself first, so that it has written each of them recently.
    rewrites: bool = False
    appendfsync: str = "always"
    pipelined: bool = False
    # Valkey's client follows each write with `WAIT 1`.
    waits: bool = False
    # Makes this an open loop with the tuning of the given row, at `rate` or half of that row's.
    peak: Row | None = None
    rate: int | None = None

    @property
    def name(self) -> str:
        return f"{self.callers} {self.store} {self.operation}"

    @property
    def is_blocking(self) -> bool:
        """Whether each caller is a Python process."""
        return self.data.suite == "blocking"

    @property
    def workload(self) -> str:
        return self.operation.split()[0]


def select(settings: Settings) -> list[Row]:
    """The rows that the settings ask for, and the peaks that their open loops depend on."""
    rows = every_row(settings)
    chosen = {
        row
        for row in rows
        if row.data.suite in settings.suites
        and row.store in ("annulet", *settings.stores)
        and re.search(settings.rows, row.name)
    }
    chosen |= {row.peak for row in chosen if row.peak}
    return [row for row in rows if row in chosen]


def every_row(settings: Settings) -> list[Row]:
    basic = DataSet("basic", settings.keys, settings.value_size)
    rows = [row for processes in BLOCKING_PROCESSES for row in _blocking(processes)]
    rows += _single_calls(basic, settings.callers) + _single_calls(basic, 1)
    rows += _ycsb(basic, settings.callers)
    for peak in ("annulet put quorum", "valkey put always", "annulet get one", "valkey get"):
        row = next(row for row in rows if row.name == f"{settings.callers} {peak}")
        rows.append(replace(row, operation=f"{row.operation} at half peak", peak=row))
    rows += _light_loads(basic, settings.callers)
    rows += _large_values() + _large_data(settings)
    return list(dict.fromkeys(rows))


def scaled(records: int, settings: Settings) -> int:
    return round(records * settings.scale)


def _blocking(processes: int) -> list[Row]:
    row = partial(Row, DataSet("blocking", BLOCKING_KEYS, KIB), processes)
    rows = [
        row("annulet", "get one", level="one"),
        row("valkey", "get"),
        row("annulet", "get quorum", level="quorum"),
        row("annulet", "put async", bucket="async", level="quorum"),
        row("valkey", "put everysec", appendfsync="everysec"),
        row("annulet", "put quorum", level="quorum"),
        row("valkey", "put always"),
        row("valkey", "put always WAIT 1", waits=True),
        row("annulet", "put strong", bucket="strong"),
        row("annulet", "put strong again", bucket="strong", rewrites=True),
    ]
    return [replace(row, operation=f"{row.operation} 1 KiB Python") for row in rows]


def _single_calls(data: DataSet, callers: int) -> list[Row]:
    row = partial(Row, data, callers)
    batch = math.gcd(callers, BATCH_KEYS)
    rows = [
        row("annulet", "put quorum", level="quorum"),
        row("valkey", "put always"),
        row("annulet", "put quorum batched", level="quorum", batch=batch),
        row("valkey", "put always pipelined", pipelined=True),
        row("kvrocks", "put sync"),
        row("annulet", "put siblings", bucket="siblings"),
        row("annulet", "put strong", bucket="strong"),
        row("etcd", "put"),
        row("annulet", "put strong again", bucket="strong", rewrites=True),
        row("valkey", "put everysec", appendfsync="everysec"),
        row("valkey", "put everysec pipelined", appendfsync="everysec", pipelined=True),
        row("annulet", "get one", level="one"),
        row("valkey", "get"),
        row("annulet", "get one batched", level="one", batch=batch),
        row("valkey", "get pipelined", pipelined=True),
        row("kvrocks", "get"),
        row("annulet", "get quorum", level="quorum"),
        row("annulet", "get strong", bucket="strong"),
        row("etcd", "get"),
    ]
    if batch == 1:
        rows = [row for row in rows if not row.operation.endswith("batched")]
    return [row for row in rows if callers > 1 or not row.pipelined]


def _light_loads(data: DataSet, callers: int) -> list[Row]:
    """Few operations overlap, so the peers are tuned as for one caller."""
    names = ("1 annulet put quorum", "1 valkey put always", "1 annulet get quorum", "1 valkey get")
    row = partial(replace, callers=callers, rate=LIGHT_LOAD)
    return [
        row(alone, operation=f"{alone.operation} at a light load", peak=alone)
        for alone in _single_calls(data, 1)
        if alone.name in names
    ]


def _ycsb(data: DataSet, callers: int) -> list[Row]:
    rows = []
    for workload in ("ycsb-a", "ycsb-b", "ycsb-f"):
        rows.append(Row(data, callers, "annulet", f"{workload} quorum", level="quorum"))
        rows.append(Row(data, callers, "valkey", f"{workload} always"))
    return rows


def _large_values() -> list[Row]:
    row = partial(Row, DataSet("large-values", LARGE_VALUE_KEYS, MIB), LARGE_VALUE_CALLERS)
    return [
        row("annulet", "get one 1 MiB", level="one"),
        row("valkey", "get 1 MiB"),
        row("annulet", "put quorum 1 MiB", level="quorum"),
        row("valkey", "put always 1 MiB"),
    ]


def _large_data(settings: Settings) -> list[Row]:
    cache_bytes = max(MIB, scaled(LARGE_DATA_CACHE_BYTES, settings))
    rows = []
    for workload in ("get", "put"):
        for records in (scaled(FEW_RECORDS, settings), scaled(MANY_RECORDS, settings)):
            data = DataSet("large-data", records, KIB, nodes=1, cache_bytes=cache_bytes)
            operation = f"{workload} among {records:,} records"
            rows.append(Row(data, settings.callers, "annulet", operation))
    return rows
