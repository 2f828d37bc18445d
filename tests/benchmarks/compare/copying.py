"""The time for a second node to copy all records, against that of copying the files."""

from __future__ import annotations

import shutil
import time
from contextlib import ExitStack
from pathlib import Path

from compare.cpu import Meter, process_seconds
from compare.processes import progress, run
from compare.results import Results, Sample
from compare.rows import Row
from compare.stores import LOAD_SECONDS_MAX, Annulet
from compare.suite import LOADED_SETTLE_SECONDS_MAX, record
from harness import Build

PROGRESS_SECONDS = 1


def run_copy(rows: list[Row], build: Build, work: Path, results: Results) -> None:
    """Each round loads a new node, copies its files while it is stopped, and joins a second."""
    data = rows[0].data
    by_store = {row.store: row for row in rows}
    for _ in range(results.settings.rounds):
        with ExitStack() as stack:
            progress(f"starting annulet with {data.keys:,} keys of {data.value_size:,} bytes")
            store = Annulet(data, build, work, stack)
            store.load(rows)
            store.settle(LOADED_SETTLE_SECONDS_MAX)
            store.nodes.stop(1)
            if "cp" in by_store:
                files = store.nodes.config(1).with_name("data")
                record(results, by_store["cp"], _copy_files(files, data.keys))
            if "annulet" in by_store:
                record(results, by_store["annulet"], _join(store))


def _copy_files(source: Path, records: int) -> Sample:
    destination = source.with_name("copy")
    run(["sync", "--file-system", source])
    meter, start = Meter([]), time.monotonic()
    run(["cp", "-r", "--reflink=never", source, destination], LOAD_SECONDS_MAX)
    run(["sync", "--file-system", destination], LOAD_SECONDS_MAX)
    seconds = time.monotonic() - start
    usage = meter.total()
    shutil.rmtree(destination)
    size = sum(path.stat().st_size for path in source.rglob("*") if path.is_file())
    return Sample(
        rate=records / seconds,
        seconds=seconds,
        client_cpu_us=usage.client / records * 1e6,
        report={"bytes": size},
    )


def _join(store: Annulet) -> Sample:
    """Times the second node from its start until it holds a replica of every partition."""
    nodes, records = store.nodes, store.data.keys
    nodes.start(1)
    nodes.configure_joiner(2)
    store.settle(LOADED_SETTLE_SECONDS_MAX)
    run(["sync", "--file-system", nodes.root])
    sender, start = Meter(nodes.pids()), time.monotonic()
    nodes.start(2)
    _, receiver_pid = nodes.pids()
    receiver, startup_cpu = Meter([receiver_pid]), process_seconds(receiver_pid)
    command = store.build.command("node", "join", nodes.addresses[2])
    # Pairs of seconds and bytes, which separate the streaming from the membership changes.
    received_by = [(0.0, 0)]

    def watch(_pid: int) -> None:
        if (elapsed := time.monotonic() - start) >= received_by[-1][0] + PROGRESS_SECONDS:
            received_by.append((round(elapsed, 2), int(nodes.metrics(2)["copied_bytes_total"])))

    run(command, LOAD_SECONDS_MAX, watch, env=store.build.env(nodes.profile))
    seconds = time.monotonic() - start
    sent, received = sender.total(), receiver.total()
    copied = int(nodes.metrics(2)["copied_bytes_total"])
    expected = records * store.data.value_size
    return Sample(
        rate=records / seconds,
        seconds=seconds,
        server_cpu_us=(sent.servers + startup_cpu + received.servers) / records * 1e6,
        writer_cpu_us=(sent.writers + received.writers) / records * 1e6,
        problem=f"only {copied:,} of {expected:,} bytes arrived" if copied < expected else None,
        report={"bytes": copied, "progress": received_by},
    )
