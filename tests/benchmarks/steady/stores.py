"""Runs a load on Annulet or on Kvrocks, and samples the store each second."""

from __future__ import annotations

import json
import math
import os
import re
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from subprocess import PIPE, Popen

from cold.stores import workspace
from compare.peers import HOST, Kvrocks, find_program, flags, make_certificates
from compare.processes import COMMAND_SECONDS, BenchError, spawn, tail
from compare.rows import DataSet
from harness import Build
from nodes import MIB, cluster
from steady.loads import Load
from steady.series import Run, Sample

CACHE_MIB = 256
BUCKET = "load"
# The share of the seconds that must have a sample.
SAMPLED_MIN = 0.5
GETS_PER_PUT = 9
# The time limit for writing every key once.
FILL_SECONDS = 1800


def annulet(build: Build, load: Load, nodes: int, seconds: int) -> Run:
    with cluster(build, nodes, cache_bytes=CACHE_MIB * MIB) as running:
        running.cli("bucket", "create", BUCKET, *load.bucket.split())
        options: dict[str, object] = {
            "workload": "read-mostly" if load.has_reads else "put",
            "bucket": BUCKET,
            "warmup": 0,
            "seconds": seconds,
            "keys": load.keys,
            "value-size": load.value_bytes,
            "concurrency": load.callers,
        }
        if load.has_reads:
            fill = build.command("bench", "--json", *flags(options | {"seconds": 1}))
            with spawn(fill, env=build.env(running.profile), stdout=PIPE, stderr=PIPE) as bench:
                finish(bench, FILL_SECONDS)
        command = build.command("bench", "--json", "--no-load", *flags(options))
        data = [running.config(node).parent / "data" for node in running.all()]
        with spawn(command, env=build.env(running.profile), stdout=PIPE, stderr=PIPE) as bench:
            samples = sample(
                seconds, lambda: running.total("received_bytes_total"), running.pids(), data
            )
            report = json.loads(finish(bench))
        for kind, count in report["errors_by_kind"].items():
            print(f"  {count} calls failed with {kind}, first: {report['first_errors'][kind]}")
        return Run(
            samples,
            puts=report["operations"] // (1 + GETS_PER_PUT * load.has_reads),
            errors=report["errors"],
            stall_seconds=running.total("store_write_stall_seconds_total"),
            delay_seconds=running.metrics(1).get("purge_write_delay_seconds_total"),
        )


class SteadyKvrocks(Kvrocks):
    """Blob files spare compaction the values, and no log is kept beyond what replicas need."""

    def __init__(self, load: Load, nodes: int, certs: Path, stack: ExitStack) -> None:
        program, client = find_program("kvrocks"), find_program("valkey")
        if not program or not client:
            raise BenchError("Kvrocks or Valkey is missing: run `make bench-setup`")
        self.nodes, self.is_synced = nodes, load.is_synced
        self.benchmark = client.with_name("valkey-benchmark")
        data = DataSet("steady", load.keys, load.value_bytes, nodes)
        super().__init__(data, program, None, certs, stack)

    def commands(self, stack: ExitStack) -> list[list[object]]:
        options: dict[str, object] = {
            "workers": self.WORKERS_MANY if self.is_synced else os.cpu_count(),
            "rocksdb.write_options.sync": "yes" if self.is_synced else "no",
            "rocksdb.block_cache_size": CACHE_MIB,
            "rocksdb.compression": "no",
            "rocksdb.enable_blob_files": "yes",
            "rocksdb.wal_ttl_seconds": 0,
            "rocksdb.wal_size_limit_mb": 0 if self.nodes == 1 else 256,
        }
        return [[*command, *flags(options)] for command in super().commands(stack)]

    def puts(self) -> int:
        counts = self.info(self.ports[0], "commandstats").get("cmdstat_set", "calls=0")
        return int(re.findall(r"calls=(\d+)", counts)[0])


def kvrocks(build: Build, load: Load, nodes: int, seconds: int) -> Run:
    with workspace() as (disks, stack):
        certs = make_certificates(build, disks.root)
        store = SteadyKvrocks(load, nodes, certs, stack)
        # A worker blocks while it syncs, so each one gets a connection.
        connections = Kvrocks.WORKERS_MANY if load.is_synced else 8
        command: list[object] = [store.benchmark, "--csv", "--tls", "--cacert", certs / "ca.pem"]
        command += ["--cert", certs / "client.pem", "--key", certs / "client.key"]
        command += ["-h", HOST, "-p", store.ports[0], "-c", connections, "-d", load.value_bytes]
        depth = load.callers // connections
        key = "bench-__rand_int__"
        put = ["SET", key, "__data__", *(["EX", load.peer_ttl] if load.peer_ttl else [])]
        if load.has_reads:
            # It cannot evict, so it gets as many keys as the cache holds.
            keys = (load.live_bytes or 0) // load.value_bytes
            fill = [*command, "-P", depth, "-r", keys, "-n", keys, "--sequential", *put]
            with spawn(fill, stdout=PIPE, stderr=PIPE) as bench:
                finish(bench, FILL_SECONDS)
            command += ["--duration", seconds, "-P", depth // (1 + GETS_PER_PUT), "-r", keys]
            command += ["--", GETS_PER_PUT, "GET", key, ";", *put]
        else:
            command += ["--duration", seconds, "-P", depth, "-r", load.keys, *put]
        before = store.puts()
        data = [store.root / str(node) for node in range(nodes)]
        with spawn(command, stdout=PIPE, stderr=PIPE) as bench:
            samples = sample(seconds, store.puts, store.pids(), data)
            finish(bench)
        store.check()
        return Run(samples, puts=store.puts() - before, errors=0)


def sample(
    seconds: int, progress: Callable[[], float], pids: Sequence[int], data: Sequence[Path]
) -> list[Sample]:
    """Samples each second until the load ends. A slow sample skips the seconds that it took."""
    began = time.monotonic()
    samples: list[Sample] = []
    while (second := math.ceil(time.monotonic() - began) if samples else 0) <= seconds:
        time.sleep(max(began + second - time.monotonic(), 0))
        samples.append(
            Sample(
                progress=progress(),
                seconds=time.monotonic() - began,
                disk=max(map(file_bytes, data)),
                memory=max(process_field(pid, "status", "RssAnon") for pid in pids) << 10,
                written=max(process_field(pid, "io", "wchar") for pid in pids),
            )
        )
    if len(samples) < seconds * SAMPLED_MIN:
        raise BenchError(f"only {len(samples)} samples in {seconds} s: the machine is too busy")
    return samples


def finish(bench: Popen[str], seconds: float = COMMAND_SECONDS) -> str:
    out, err = bench.communicate(timeout=seconds)
    if bench.returncode != 0:
        raise BenchError(f"the load generator exited with {bench.returncode}: {tail(err or out)}")
    return out


def file_bytes(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            # A compaction can delete a file at any time.
            with suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_size
    return total


def process_field(pid: int, file: str, name: str) -> int:
    text = Path(f"/proc/{pid}/{file}").read_text()
    return int(re.findall(rf"(?m)^{name}:\s+(\d+)", text)[0])
