"""Replays one Zipf trace against an evicting bucket and against Valkey's `allkeys-lru`."""

from __future__ import annotations

import functools
import os
import random
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import annulet
import annulet.sync

from cache.servers import delayed, valkey
from figures import Figure
from harness import Build
from nodes import cluster

KEYS = 100_000
REQUESTS = 200_000
# Valkey records the time of a read in whole seconds, so a faster replay would lower its hit ratio.
REQUESTS_PER_SECOND = 8000
BATCH_KEYS = 100
COUNTS = 12
# The added latency between the client and the third node.
FAR_S = 0.002
VALUE = os.urandom(1000)

Trace = list[list[str]]


def measure(build: Build, scale: float) -> Iterator[Figure]:
    keys = [f"page-{rank:08}" for rank in range(max(round(KEYS * scale), 5000))]
    weights = [1 / rank for rank in range(1, len(keys) + 1)]
    requests = random.Random(0).choices(keys, weights, k=len(keys) * REQUESTS // KEYS)
    trace = [requests[at : at + BATCH_KEYS] for at in range(0, len(requests), BATCH_KEYS)]
    limit = len(keys) // 10 * (len(keys[0]) + len(VALUE))
    for level in ("quorum", "one"):
        ours, held = on_annulet(build, trace, limit, level)
        theirs, their_held = on_valkey(trace, round(held))
        text = f"values held of {len(keys):,}: Annulet {held:,.0f}, Valkey {their_held:,.0f}"
        yield Figure(text, "within 2%", abs(their_held / held - 1) <= 0.02)
        text = f"hit ratio at {level}: Annulet {ours:.1%}, Valkey {theirs:.1%}"
        text += f", exact LRU {on_exact_lru(trace, round(held)):.1%}"
        yield Figure(text, "at most 2 points lower", ours >= theirs - 0.02)


def on_annulet(build: Build, trace: Trace, limit: int, level: str) -> tuple[float, float]:
    with cluster(build) as nodes, delayed(nodes.addresses[3], FAR_S) as far:
        nodes.await_feature_level(build)
        nodes.cli("bucket", "create", "pages", "--cache", limit, "--read", level)
        address_map = {nodes.addresses[3]: far}
        with annulet.sync.connect(profile=nodes.profile, address_map=address_map) as client:
            bucket = client.bucket("pages")
            return replay(
                trace,
                lambda keys: checked(bucket.multi_get(keys)),
                lambda entries: checked(bucket.multi_put(entries)),
                lambda: sum(1 for _ in bucket.scan()),
            )


def on_valkey(trace: Trace, values: int) -> tuple[float, float]:
    with valkey() as client:
        client.config_set("maxmemory-policy", "allkeys-lru")
        # Twice the default, which is closer to exact LRU.
        client.config_set("maxmemory-samples", 10)

        def put(entries: dict[str, bytes]) -> None:
            client.mset(entries)
            # Its limit includes buffers and tables, so it is adjusted to hold that many values.
            spare = (values - client.dbsize()) * len(VALUE)
            client.config_set("maxmemory", client.info("memory")["used_memory"] + spare)

        return replay(trace, client.mget, put, client.dbsize)


def on_exact_lru(trace: Trace, values: int) -> float:
    # Each entry is the number of the batch that stored it, in which all its requests are misses.
    number, hits = 0, []
    stored_in = functools.lru_cache(values)(lambda _key: number)
    for number, keys in enumerate(trace):
        hits.append(sum(stored_in(key) < number for key in keys) / len(keys))
    return statistics.mean(hits[len(trace) // 3 :])


def replay(
    trace: Trace,
    get: Callable[[list[str]], Sequence[object]],
    put: Callable[[dict[str, bytes]], object],
    count: Callable[[], int],
) -> tuple[float, float]:
    """Returns the hit ratio and the mean number of values, after a third of the trace."""
    began, warmup = time.monotonic(), len(trace) // 3
    hits, counts = [], []
    # Counting must not pause the requests, which would let eviction catch up.
    with ThreadPoolExecutor(1) as counter:
        for number, keys in enumerate(trace):
            due = began + number * BATCH_KEYS / REQUESTS_PER_SECOND
            time.sleep(max(0, due - time.monotonic()))
            missed = [key for key, found in zip(keys, get(keys), strict=True) if found is None]
            if missed:
                put(dict.fromkeys(missed, VALUE))
            if number >= warmup:
                hits.append(1 - len(missed) / len(keys))
                if number % ((len(trace) - warmup) // COUNTS) == 0:
                    counts.append(counter.submit(count))
    return statistics.mean(hits), statistics.mean(one.result() for one in counts)


def checked(results: Sequence[object]) -> Sequence[object]:
    for result in results:
        if isinstance(result, annulet.Error):
            raise result
    return results
