"""The cases, from one blocking Python client."""

from __future__ import annotations

import itertools
import logging
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from statistics import median

from annulet import sync

from figures import Figure, spread
from groups.stores import VALUE, Annulet, Store, start_peers
from harness import PATIENCE, Build
from nodes import Nodes, cluster

MODES = ("lww", "strong", "siblings")
OWN = [f"ada/{number}" for number in range(5)]
BUCKET_KEYS = (2_000, 200_000)
FEED_KEYS = 10_000
NEWEST = 20
POINT_KEYS = [f"user{number}/key" for number in range(1_000)]
LOGINS = 4
LOGOUTS = 300
ROUNDS = 5
ROUND_SECONDS = 0.4
# Lets the replicas that a quorum did not wait for catch up.
SETTLE_SECONDS = 3

Calls = Mapping[str, Callable[[], object]]


def read(build: Build, scale: float) -> Iterator[Figure]:
    with ExitStack() as stack:
        nodes, client = start(build, stack)
        ours = {name: Annulet(client.bucket(name)) for name in (*MODES, "plain")}
        peers = start_peers(build, nodes.root.parent, stack)
        yield from list_five({**ours, **peers}, ours["lww"], scale)
        yield from list_newest(ours["lww"], peers, scale)
        for name in ("lww", "plain"):
            times = []
            for _ in range(ROUNDS):
                ours[name].put(OWN)
                began = time.perf_counter()
                assert ours[name].bucket.delete_prefix("ada/") == len(OWN)
                times.append(time.perf_counter() - began)
            print(f"  delete_prefix of {len(OWN)} keys, {name}: {median(times) * 1e3:,.2f} ms")


def list_five(stores: Mapping[str, Store], lww: Annulet, scale: float) -> Iterator[Figure]:
    for name, store in stores.items():
        store.put(OWN)
        assert len(store.items("ada")) == len(OWN), name
    assert [entry.key.decode() for entry in lww.items("ada")] == OWN
    calls = {name: partial(store.items, "ada") for name, store in stores.items()}
    for keys in (round(keys * scale) for keys in BUCKET_KEYS):
        for store in stores.values():
            store.put(f"user{number // len(OWN)}/{number}" for number in range(keys))
        time.sleep(SETTLE_SECONDS)
        title = f"{len(OWN)} of {keys:,} keys"
        rounds = measure(title, {**calls, "get": partial(lww.bucket.get, OWN[0])}, scale)
        for mode in MODES:
            yield in_gets(
                f"{title}, {mode}", rounds[mode], rounds["get"], 2 if mode == "lww" else 4
            )


def list_newest(lww: Annulet, peers: Mapping[str, Store], scale: float) -> Iterator[Figure]:
    feed = [f"feed/{number:06}" for number in range(max(round(FEED_KEYS * scale), 4 * NEWEST))]
    middle = len(feed) // 2
    stores: dict[str, Store] = {"lww": lww, **peers}
    for name, store in stores.items():
        store.append(feed)
        assert len(store.newest("feed", NEWEST)) == NEWEST, name
    older = partial(lww.newest, "feed", NEWEST, feed[middle])
    assert [entry.key.decode() for entry in older()] == feed[:middle][::-1][:NEWEST]
    calls = {name: partial(store.newest, "feed", NEWEST) for name, store in stores.items()}
    get = partial(lww.bucket.get, OWN[0])
    time.sleep(SETTLE_SECONDS)
    title = f"the newest {NEWEST} of {len(feed):,}"
    rounds = measure(title, {**calls, "lww from the middle": older, "get": get}, scale)
    for name in ("lww", "lww from the middle"):
        yield in_gets(f"{title}, {name}", rounds[name], rounds["get"], 3)


def point(build: Build, scale: float) -> Iterator[Figure]:
    def put(bucket: sync.Bucket) -> None:
        bucket.put(next(keys), VALUE)

    def get(bucket: sync.Bucket) -> None:
        assert bucket.get(next(keys))

    keys = itertools.cycle(POINT_KEYS)
    with ExitStack() as stack:
        _, client = start(build, stack)
        buckets = {name: client.bucket(name) for name in ("lww", "plain")}
        for bucket in buckets.values():
            Annulet(bucket).put(POINT_KEYS)
        for title, call in {"put": put, "get": get}.items():
            calls = {name: partial(call, bucket) for name, bucket in buckets.items()}
            rounds = measure(title, calls, 5 * scale)
            ratios = [a / b for a, b in zip(rounds["plain"], rounds["lww"], strict=True)]
            text = f"a {title} has {spread(ratios)} of its speed in a plain bucket"
            yield Figure(text, "at least 0.97", median(ratios) >= 0.97)


def logout(build: Build, scale: float) -> Iterator[Figure]:
    def leaves_a_key(mode: str, owner: str) -> bool:
        logins = [(other.bucket(mode), f"{owner}/{n}") for n, other in enumerate(others)]
        for put in [threads.submit(bucket.put, key, VALUE) for bucket, key in logins]:
            put.result()
        client.bucket(mode).delete_prefix(f"{owner}/")
        return any(bucket.get(key) for bucket, key in logins)

    # The clients would warn of the lost node.
    logging.getLogger("annulet").setLevel(logging.ERROR)
    tries = max(round(LOGOUTS * scale), 1)
    with ExitStack() as stack:
        nodes, client = start(build, stack)
        others = [stack.enter_context(connect(nodes)) for _ in range(LOGINS)]
        threads = stack.enter_context(ThreadPoolExecutor(LOGINS))
        for down in (0, 1):
            if down:
                nodes.kill(1)
            for mode in MODES:
                left = sum(leaves_a_key(mode, f"user{down}-{n}") for n in range(tries))
                text = f"{mode}, {down} of 3 nodes down: {left} of {tries} logouts left a key"
                yield Figure(text, "none", not left, is_required=True)


def start(build: Build, stack: ExitStack) -> tuple[Nodes, sync.Client]:
    """Three nodes with the bucket `plain`, and a grouped one that is named after each mode."""
    nodes = stack.enter_context(cluster(build))
    nodes.await_feature_level(build)
    nodes.cli("bucket", "create", "plain", "--mode", "lww")
    for mode in MODES:
        nodes.cli("bucket", "create", mode, "--mode", mode, "--group-by", "/")
    return nodes, stack.enter_context(connect(nodes))


def connect(nodes: Nodes) -> sync.Client:
    return sync.connect(profile=nodes.profile, timeout=PATIENCE / 2)


def measure(title: str, calls: Calls, scale: float) -> dict[str, list[float]]:
    """Each call's median time in each round. The calls take turns, so that noise hits all alike."""
    rounds: dict[str, list[float]] = {name: [] for name in calls}
    for number in range(ROUNDS):
        for name in reversed(rounds) if number % 2 else rounds:
            times: list[float] = []
            end = time.perf_counter() + ROUND_SECONDS * scale
            while (began := time.perf_counter()) < end or not times:
                calls[name]()
                times.append(time.perf_counter() - began)
            rounds[name].append(median(times))
    medians = (f"{name} {median(times) * 1e3:,.2f}" for name, times in rounds.items())
    print(f"  {title}, in ms: {', '.join(medians)}")
    return rounds


def in_gets(title: str, times: list[float], gets: list[float], most: int) -> Figure:
    ratios = [a / b for a, b in zip(times, gets, strict=True)]
    text = f"{title}: {spread(ratios)} times a get"
    return Figure(text, f"at most {most}", median(ratios) <= most)
