"""Latency, background reads, backup and crash recovery, on Annulet alone."""

from __future__ import annotations

import json
import re
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from subprocess import DEVNULL

from cold.disks import read_bytes
from cold.stores import SETTLE_SECONDS_MAX, ColdAnnulet, data_set, workspace
from compare.processes import BenchError, run, spawn
from compare.stores import LOAD_SECONDS_MAX
from figures import Figure
from harness import Build

IDLE_SECONDS = 30
RECOVERY_SECONDS_MAX = 600
CRASHES = 3
WRITES_PER_SECOND = 1000
BUCKETS = 1000
KEYS_PER_BUCKET = 300


@contextmanager
def under_load(store: ColdAnnulet, workload: str, callers: int, **more: object) -> Iterator[None]:
    command = store.command(workload, callers, seconds=RECOVERY_SECONDS_MAX, **more)
    with spawn(command, env=store.env, stdout=DEVNULL, stderr=DEVNULL) as process:
        time.sleep(1)
        yield
        if process.poll() is not None:
            raise BenchError(f"the load of {workload}s exited with {process.returncode}")


def single(build: Build, scale: float) -> Iterator[Figure]:
    with workspace() as (disks, stack):
        store = ColdAnnulet(data_set(scale), build, disks, stack)
        store.nodes.cli("bucket", "create", "hot", "--mode", "lww")
        store.fill()
        store.fill("hot", keys=1)
        store.settle(SETTLE_SECONDS_MAX)
        print_index_sizes(disks.root)
        # After a load, the node looks for garbage in its new files.
        time.sleep(2 * IDLE_SECONDS)
        (pid,) = store.pids()
        before = read_bytes(pid)
        time.sleep(IDLE_SECONDS)
        rate = (read_bytes(pid) - before) / IDLE_SECONDS / 1e6
        yield Figure(f"  an idle node reads {rate:.2f} MB/s", "under 1", rate < 1)
        with disks.use("slow"):
            yield from latencies(store)
        print(f"  memory: {store.nodes.anonymous_bytes(1) >> 20} MiB")
        for disk in ("slow", "local"):
            with disks.use(disk):
                began = time.monotonic()
                run(build.command("backup", disks.root / "backup"), LOAD_SECONDS_MAX, env=store.env)
                rate = store.data.keys * store.data.value_size / (time.monotonic() - began) / 1e6
            shutil.rmtree(disks.root / "backup")
            print(f"  backup, {disk} disk: {rate:.0f} MB/s")


def print_index_sizes(root: Path) -> None:
    """RocksDB logs the sizes of each file that it creates."""
    logs = "".join(path.read_text() for path in root.glob("**/store/LOG*"))
    events = [json.loads(event) for event in re.findall(r"EVENT_LOG_v1 (.*table_file_cr.*)", logs)]
    files = [event["table_properties"] for event in events]
    files = [file for file in files if file["num_entries"] > 10_000]
    keys = sum(file["num_entries"] for file in files)
    index, filters = (sum(file[size] for file in files) for size in ("index_size", "filter_size"))
    print(f"  for each key, {index / keys:.1f} bytes of index and {filters / keys:.1f} of filter")


def latencies(store: ColdAnnulet) -> Iterator[Figure]:
    def hot_ms(workload: str) -> float:
        return float(store.bench(workload, 1, bucket="hot", keys=1)["mean_us"] / 1000)

    ms = store.bench("get", 1, batch=100)["p50_us"] / 1000
    yield Figure(f"  a batch of 100 cold gets, slow disk: {ms:.1f} ms", "at most 6", ms <= 6)
    alone = hot_ms("get")
    with under_load(store, "get", 32):
        ms = hot_ms("get")
    text = f"  a hot get: {alone:.2f} ms alone, {ms:.2f} ms beside 32 cold readers"
    yield Figure(text, "under 1", ms < 1)
    alone = hot_ms("put")
    with under_load(store, "put", 32):
        print(f"  a hot put: {alone:.2f} ms alone, {hot_ms('put'):.2f} ms beside 32 cold writers")


def recovery(build: Build, scale: float) -> Iterator[Figure]:
    reading, writing = [], []
    for size in (scale / 10, scale):
        with workspace() as (disks, stack):
            store = ColdAnnulet(data_set(size, nodes=3), build, disks, stack)
            store.nodes.cli("bucket", "create", "fast", "--mode", "lww", "--durability", "async")
            store.fill("fast")
            store.settle(SETTLE_SECONDS_MAX)
            reading.append(recovery_seconds(store, "get"))
            writing.append(recovery_seconds(store, "put", rate=WRITES_PER_SECOND))
    text = "  recovery under {}: {:.1f} s, and {:.1f} s with ten times the data"
    yield Figure(text.format("reads", *reading), "within 1 s", reading[1] <= reading[0] + 1)
    print(text.format(f"{WRITES_PER_SECOND:,} writes a second", *writing))


def recovery_seconds(store: ColdAnnulet, workload: str, **options: object) -> float:
    """The median time from `kill -9` of a node until it serves all of its ranges again."""
    seconds = []
    for _ in range(CRASHES):
        with under_load(store, workload, 4, bucket="fast", **options):
            store.nodes.kill(3)
            began = time.monotonic()
            store.nodes.start(3)
            while store.nodes.request(3, "GET", "/readyz")[2].strip() != b"ready":
                if time.monotonic() > began + RECOVERY_SECONDS_MAX:
                    raise BenchError(f"the node did not recover in {RECOVERY_SECONDS_MAX} s")
                time.sleep(0.1)
            seconds.append(time.monotonic() - began)
    return median(seconds)


def buckets(build: Build, scale: float) -> Iterator[Figure]:
    count = int(BUCKETS * min(scale, 1))
    with workspace() as (disks, stack):
        store = ColdAnnulet(data_set(scale, nodes=3), build, disks, stack)
        for number in range(count):
            store.nodes.cli("bucket", "create", f"b{number}", "--mode=lww", "--max-bytes=1GiB")
        pairs = [f"key-{number}={'v' * 100}" for number in range(KEYS_PER_BUCKET)]
        for number in range(count):
            mput = build.command("mput", "--bucket", f"b{number}", "--timeout=60s", *pairs)
            run(mput, env=store.env)
        time.sleep(IDLE_SECONDS)
        before = store.cpu_seconds()
        time.sleep(2 * IDLE_SECONDS)
        share = (store.cpu_seconds() - before) / (2 * IDLE_SECONDS) / store.data.nodes
        mib = store.nodes.anonymous_bytes(1) >> 20
    text = f"  an idle node with {count:,} buckets: {share:.1%} of a core, {mib} MiB"
    yield Figure(text, "at most 5%", share <= 0.05)
