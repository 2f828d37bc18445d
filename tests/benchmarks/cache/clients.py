"""The near cache and watches, from Python."""

from __future__ import annotations

import asyncio
import os
import random
import statistics
import time
from collections.abc import Callable, Iterator

import annulet
import annulet.sync

from cache.hit_ratio import checked
from cache.servers import valkey
from compare.cpu import process_seconds
from figures import Figure, spread
from harness import PATIENCE, Build
from nodes import MIB, Nodes, cluster

KEYS = [f"key-{number:012}" for number in range(1000)]
VALUE = os.urandom(100)
ROUNDS = 5
ROUND_SECONDS = 0.4
WRITES = 50
WATCHES = 10_000
# A client rereads each watched key once in this time.
IDLE_SECONDS = 30
SETTLE_SECONDS = 3


def near_cache(build: Build, scale: float) -> Iterator[Figure]:
    with (
        cluster(build) as nodes,
        valkey() as peer,
        annulet.sync.connect(profile=nodes.profile) as client,
    ):
        bucket = client.bucket("default")
        checked(bucket.multi_put(dict.fromkeys(KEYS, VALUE), level="all"))
        peer.mset(dict.fromkeys(KEYS, VALUE))
        cached = bucket.cached(max_stale=3600, max_bytes=16 * MIB)
        checked(cached.multi_get(KEYS))
        gets = {"near-cache hit": values(cached), "redis-py": peer.get, "uncached": values(bucket)}
        rates: dict[str, list[float]] = {name: [] for name in gets}
        for number in range(ROUNDS):
            for name in reversed(gets) if number % 2 else gets:
                rates[name].append(rate_of(gets[name], ROUND_SECONDS * scale))
    for name, rounds in rates.items():
        print(f"  {name}: {1e6 / statistics.median(rounds):,.2f} µs a get")
    ratios = [a / b for a, b in zip(rates["near-cache hit"], rates["redis-py"], strict=True)]
    text = f"a near-cache hit is {spread(ratios)} times as fast as redis-py's get"
    yield Figure(text, "at least 20", statistics.median(ratios) >= 20)


def watch_latency(build: Build, scale: float) -> Iterator[Figure]:
    with cluster(build) as nodes:
        delays = asyncio.run(watch_delays(nodes, max(round(WRITES * scale), 5)))
    median, most = statistics.median(delays) * 1e3, max(delays) * 1e3
    text = f"from the start of a put to its watcher: median {median:.1f} ms, at most {most:.1f} ms"
    yield Figure(text, "a median of at most 20 ms", median <= 20)


def watch_idle(build: Build, scale: float) -> Iterator[Figure]:
    count = round(WATCHES * scale)
    with cluster(build) as nodes:
        without, watched = asyncio.run(idle_cpu(nodes, count, max(IDLE_SECONDS * scale, 1)))
    text = f"{count:,} idle watches: {watched:.1%} of a core on a node, {without:.1%} without them"
    yield Figure(text, "under 5 points more", watched - without < 0.05)


def values(bucket: annulet.sync.Bucket) -> Callable[[str], object]:
    return lambda key: None if (entry := bucket.get(key)) is None else entry.value


def rate_of(get: Callable[[str], object], seconds: float) -> float:
    began, calls = time.perf_counter(), 0
    while not calls or time.perf_counter() - began < seconds:
        for key in KEYS:
            assert get(key) == VALUE
        calls += len(KEYS)
    return calls / (time.perf_counter() - began)


async def watch_delays(nodes: Nodes, writes: int) -> list[float]:
    delays = []
    async with (
        await annulet.connect(profile=nodes.profile) as writer,
        await annulet.connect(profile=nodes.profile) as reader,
    ):
        await writer.bucket("default").put("flag", VALUE)
        watch = reader.bucket("default").watch("flag")
        await seen(watch, VALUE)
        for _ in range(writes):
            # Random pauses keep the writes out of step with any polling.
            await asyncio.sleep(random.uniform(0.05, 0.2))
            value, began = os.urandom(len(VALUE)), time.perf_counter()
            watcher = asyncio.create_task(seen(watch, value))
            await writer.bucket("default").put("flag", value)
            delays.append(await watcher - began)
    return delays


async def idle_cpu(nodes: Nodes, count: int, seconds: float) -> tuple[float, float]:
    """The busiest node's share of a core, without and with the watches."""

    async def busiest(seconds: float) -> float:
        await asyncio.sleep(SETTLE_SECONDS)
        began, before = time.monotonic(), {pid: process_seconds(pid) for pid in nodes.pids()}
        await asyncio.sleep(seconds)
        used = max(process_seconds(pid) - then for pid, then in before.items())
        return used / (time.monotonic() - began)

    keys = [f"flag-{number}" for number in range(count)]
    async with await annulet.connect(profile=nodes.profile, timeout=PATIENCE / 2) as client:
        bucket = client.bucket("default")
        checked(await bucket.multi_put(dict.fromkeys(keys, VALUE)))
        without = await busiest(seconds / 6)
        watches = [bucket.watch(key) for key in keys]
        await asyncio.gather(*(seen(watch, VALUE) for watch in watches))
        # Every watch has a waiting consumer, and must still work afterwards.
        waiting = asyncio.gather(*(seen(watch, b"end", seconds + PATIENCE) for watch in watches))
        watched = await busiest(seconds)
        checked(await bucket.multi_put(dict.fromkeys(keys, b"end")))
        await waiting
    return without, watched


async def seen(watch: annulet.Watch, value: bytes, seconds: float = PATIENCE) -> float:
    """Checks that the next state of a watch has this value, and returns when it arrived."""
    event = await asyncio.wait_for(anext(watch), seconds)
    assert event.entry is not None, event
    assert event.entry.value == value, event
    return time.perf_counter()
