"""The ratios between rows."""

from __future__ import annotations

from dataclasses import dataclass

from compare.options import Settings
from compare.results import Results, Spread
from compare.rows import (
    BLOCKING_PROCESSES,
    FEW_RECORDS,
    LARGE_VALUE_CALLERS,
    LIGHT_LOAD,
    MANY_RECORDS,
    scaled,
)

VALKEY = "Valkey"
KVROCKS = "Kvrocks"
VALKEY_PYTHON = "Valkey with redis-py"
ETCD = "etcd"


@dataclass(frozen=True)
class Comparison:
    workload: str
    peer: str
    # Row names.
    ours: str
    theirs: str
    # The field of the samples to divide. Only for the rate is a higher ratio better.
    figure: str = "rate"


@dataclass(frozen=True)
class Outcome:
    comparison: Comparison
    ratio: Spread
    ours: float
    theirs: float
    # False if either row had a problem in any round.
    is_valid: bool


def outcomes(results: Results) -> list[Outcome]:
    """The comparisons whose rows were both measured. Each ratio is taken within one round."""
    found = []
    for comparison in every_comparison(results.settings):
        names = (comparison.ours, comparison.theirs)
        if any(name not in results.samples for name in names):
            continue
        figures = [[getattr(s, comparison.figure) for s in results.samples[n]] for n in names]
        ratio = Spread.of(a / b for a, b in zip(*figures, strict=False) if a and b)
        ours, theirs = map(Spread.of, figures)
        if ratio and ours and theirs:
            is_valid = not any(map(results.problems, names))
            found.append(Outcome(comparison, ratio, ours.median, theirs.median, is_valid))
    return found


def every_comparison(settings: Settings) -> list[Comparison]:
    many, large = settings.callers, LARGE_VALUE_CALLERS
    rates = [
        ("quorum put", many, "put quorum", VALKEY, "put always"),
        ("quorum put, batched", many, "put quorum batched", VALKEY, "put always pipelined"),
        ("get at one", many, "get one", VALKEY, "get"),
        ("get at one, batched", many, "get one batched", VALKEY, "get pipelined"),
        ("quorum put", 1, "put quorum", VALKEY, "put always"),
        ("get at one", 1, "get one", VALKEY, "get"),
        ("quorum put, 1 MiB", large, "put quorum 1 MiB", VALKEY, "put always 1 MiB"),
        ("get at one, 1 MiB", large, "get one 1 MiB", VALKEY, "get 1 MiB"),
        ("YCSB A at quorum", many, "ycsb-a quorum", VALKEY, "ycsb-a always"),
        ("YCSB B at quorum", many, "ycsb-b quorum", VALKEY, "ycsb-b always"),
        ("YCSB F at quorum", many, "ycsb-f quorum", VALKEY, "ycsb-f always"),
        ("quorum put", many, "put quorum", KVROCKS, "put sync"),
        ("get at one", many, "get one", KVROCKS, "get"),
        ("quorum put", 1, "put quorum", KVROCKS, "put sync"),
        ("get at one", 1, "get one", KVROCKS, "get"),
        ("quorum put", many, "put quorum", ETCD, "put"),
        ("strong put", many, "put strong", ETCD, "put"),
        ("strong get", many, "get strong", ETCD, "get"),
    ]
    found = {}
    for workload, callers, ours, peer, theirs in rates:
        names = (f"{callers} annulet {ours}", f"{callers} {peer.lower()} {theirs}")
        found[names] = Comparison(f"{workload}, {callers} in flight", peer, *names)
    return [*_blocking(), *found.values(), *_open_loops(many), *_large_data(settings)]


def _blocking() -> list[Comparison]:
    return [
        Comparison(
            f"{workload}, {processes} process{'es' * (processes > 1)}",
            VALKEY_PYTHON,
            f"{processes} annulet {ours} 1 KiB Python",
            f"{processes} valkey {theirs} 1 KiB Python",
        )
        for workload, ours, theirs in [
            ("get at one", "get one", "get"),
            ("get at quorum", "get quorum", "get"),
            ("quorum put", "put quorum", "put always"),
            ("quorum put, against WAIT 1", "put quorum", "put always WAIT 1"),
            ("async put", "put async", "put everysec"),
            ("strong put", "put strong", "put always"),
            ("strong put again", "put strong again", "put always"),
        ]
        for processes in BLOCKING_PROCESSES
    ]


def _open_loops(callers: int) -> list[Comparison]:
    return [
        Comparison(
            f"p99 of {workload}, {title}",
            VALKEY,
            f"{callers} annulet {ours} at {load}",
            f"{callers} valkey {theirs} at {load}",
            figure="p99_us",
        )
        for load, title, level in [
            ("half peak", "each store at half of its own peak", "one"),
            ("a light load", f"at {LIGHT_LOAD:,} a second", "quorum"),
        ]
        for workload, ours, theirs in [
            ("quorum put", "put quorum", "put always"),
            (f"get at {level}", f"get {level}", "get"),
        ]
    ]


def _large_data(settings: Settings) -> list[Comparison]:
    few, many = (
        f"{scaled(records, settings):,} records" for records in (FEW_RECORDS, MANY_RECORDS)
    )
    return [
        Comparison(
            f"{workload} among {many} of 1 KiB, one node",
            f"the same among {few}",
            f"{settings.callers} annulet {workload} among {many}",
            f"{settings.callers} annulet {workload} among {few}",
        )
        for workload in ("get", "put")
    ]
