"""Starts the stores of one suite, and measures its rows in interleaved rounds."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass
from pathlib import Path

from compare.blocking import BlockingAnnulet, BlockingValkey
from compare.peers import KINDS, Peer, PeerClient
from compare.probe import tune
from compare.processes import progress
from compare.results import Results, Sample, Tuning
from compare.rows import DataSet, Row
from compare.stores import Annulet, Store
from harness import Build

LOADED_SETTLE_SECONDS_MAX = 300
IDLE_SECONDS = 2


@dataclass(frozen=True)
class Programs:
    build: Build
    peer_client: PeerClient | None
    # The servers of the installed peers, by store.
    peers: dict[str, Path]


def run_suite(rows: list[Row], programs: Programs, certs: Path, results: Results) -> None:
    """All stores of the suite stay up throughout, and only the measured one has load."""
    with ExitStack() as stack:
        stores: dict[tuple[str, DataSet], Store] = {}
        for name, data in dict.fromkeys((row.store, row.data) for row in rows):
            progress(f"starting {name} with {data.keys:,} keys of {data.value_size:,} bytes")
            store = stores[name, data] = _start(name, data, programs, certs, stack)
            if isinstance(store, Annulet) and data.suite == "basic":
                results.resident_mib["idle client"] = store.idle_client_resident_mib()
                results.resident_mib["idle node"] = store.server_resident_mib()
            store.load([row for row in rows if (row.store, row.data) == (name, data)])
            store.settle(LOADED_SETTLE_SECONDS_MAX)
        _measure({row: stores[row.store, row.data] for row in rows}, results)
        if rows[0].data.suite == "basic":
            _measure_idle({name: store for (name, _), store in stores.items()}, results)


def interleave(rows: list[Row], rounds: int) -> Iterator[Row]:
    """Every second round runs in reverse, so that no row always follows the same one."""
    for number in range(1, rounds + 1):
        yield from rows if number % 2 else reversed(rows)


def record(results: Results, row: Row, sample: Sample) -> None:
    samples = results.samples.setdefault(row.name, [])
    samples.append(sample)
    outcome = f"INVALID: {sample.problem}" if sample.problem else f"{sample.rate:,.0f}/s"
    progress(f"round {len(samples)} of {results.settings.rounds}, {row.name}: {outcome}")


def _start(name: str, data: DataSet, programs: Programs, certs: Path, stack: ExitStack) -> Store:
    is_blocking = data.suite == "blocking"
    if name == "annulet":
        ours = BlockingAnnulet if is_blocking else Annulet
        return ours(data, programs.build, certs.parent, stack)
    peer = BlockingValkey if is_blocking else KINDS[name]
    return peer(data, programs.peers[name], programs.peer_client, certs, stack)


def _measure(stores: dict[Row, Store], results: Results) -> None:
    rounds, seconds = results.settings.rounds, results.settings.seconds
    closed = [row for row in stores if not row.peak]
    tunings: dict[Row, Tuning] = {}
    for row in closed:
        if isinstance(peer := stores[row], Peer):
            with _undisturbed(row, stores):
                tunings[row] = tune(row, peer, results)
    for row in interleave(closed, rounds):
        with _undisturbed(row, stores):
            record(results, row, stores[row].measure(row, seconds, tunings.get(row)))
    # The open loops come last, because their rates depend on the medians of the closed loops.
    for row in interleave([row for row in stores if row.peak], rounds):
        assert row.peak
        peak = results.spread(row.peak.name, "rate")
        if peak and not results.problems(row.peak.name):
            rate = row.rate or max(1, round(peak.median / 2))
            with _undisturbed(row, stores):
                sample = stores[row].measure(row, seconds, tunings.get(row.peak), rate)
        else:
            sample = Sample(problem="the peak rate is unknown")
        record(results, row, sample)


def _undisturbed(row: Row, stores: dict[Row, Store]) -> AbstractContextManager[None]:
    """Pauses Annulet during a peer's row. A suite with peers has one Annulet cluster."""
    ours = next((store for store in stores.values() if isinstance(store, Annulet)), None)
    return ours.paused() if ours and isinstance(stores[row], Peer) else nullcontext()


def _measure_idle(stores: dict[str, Store], results: Results) -> None:
    """Records the CPU time that each store uses without load."""
    before = {name: store.cpu_seconds() for name, store in stores.items()}
    time.sleep(IDLE_SECONDS)
    for name, store in stores.items():
        used = store.cpu_seconds() - before[name]
        results.idle_cpu_percent[name] = 100 * used / IDLE_SECONDS
        if isinstance(store, Annulet):
            results.resident_mib["node after the load"] = store.server_resident_mib()
