"""Clients of three nodes, while one is frozen, or one is dead and another has a slow disk."""

import asyncio
import multiprocessing
import re
import resource
import signal
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from itertools import chain
from pathlib import Path

import annulet
import pytest

from delays import Delays
from harness import NODES, PATIENCE, Cluster, lay_out, wait_for
from stored import MODES, connect, large

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and LD_PRELOAD"),
]

MIB = 1 << 20
# A client that keeps these values for the frozen node needs twice the limit.
LARGE_KEYS = [f"key-{number}" for number in range(512)]
MEMORY_BYTES_MAX = 256 * MIB
# A put needs two or three syncs, and the default timeout allows for ten.
SYNC_US = 200_000


@pytest.fixture
def delays(tmp_path):
    return Delays(tmp_path)


@pytest.fixture
def cluster(current, delays, tmp_path):
    """Node 2 obeys `delays`."""
    # Fewer partitions than the default would double during a test, which takes many syncs.
    lay_out(current, tmp_path / "cluster")
    with Cluster(current, tmp_path / "cluster") as cluster:
        for node in NODES:
            cluster.launch(node, delays.attach(current) if node == 2 else current)
        for node in NODES:
            cluster.await_ready(node)
        for mode in MODES:
            cluster.cli("bucket", "create", mode, "--mode", mode)
        yield cluster


def in_new_process(work, *args):
    """The peak memory of pytest, and of the processes that it forks, includes earlier tests."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(work, *args).result()


def peak_of_large_puts(profile, bucket):
    with connect(profile) as client:
        for key in LARGE_KEYS:
            client.bucket(bucket).put(key, large(key, MIB))
    return int(re.search(r"VmHWM:\s*(\d+) kB", Path("/proc/self/status").read_text())[1]) << 10


def peak_of_command(build, profile, *args):
    build.run(*args, profile=profile)
    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss << 10


def wrong_keys(cluster, bucket, keys, size):
    with connect(cluster.profile) as client:
        entries = ((key, client.bucket(bucket).get(key)) for key in keys)
        return [key for key, entry in entries if not entry or entry.value != large(key, size)]


async def connect_many(cluster, count, stack):
    connecting = (
        annulet.connect(profile=cluster.profile, connect_timeout=PATIENCE) for _ in range(count)
    )
    return await asyncio.gather(*map(stack.enter_async_context, connecting))


@pytest.mark.parametrize("mode", MODES)
def test_a_client_does_not_keep_its_large_puts_for_a_frozen_node(cluster, mode):
    cluster.send_signal(signal.SIGSTOP, 3)
    peak = in_new_process(peak_of_large_puts, cluster.profile, mode)
    assert wrong_keys(cluster, mode, LARGE_KEYS, MIB) == []
    assert peak < MEMORY_BYTES_MAX


def test_a_restore_does_not_keep_its_values_for_a_frozen_node(cluster, tmp_path):
    peak_of_large_puts(cluster.profile, "lww")
    cluster.cli("backup", tmp_path / "backup", "--bucket", "lww")
    cluster.send_signal(signal.SIGSTOP, 3)
    restore = "restore", tmp_path / "backup", "--as", "copy"
    peak = in_new_process(peak_of_command, cluster.build, cluster.profile, *restore)
    assert wrong_keys(cluster, "copy", LARGE_KEYS, MIB) == []
    assert peak < MEMORY_BYTES_MAX


def test_new_clients_learn_the_outcome_of_every_increment_beside_a_frozen_node(cluster):
    rivals, increments = 4, 60

    async def count(client, key):
        bucket = client.bucket("strong")
        return [await bucket.increment(key, 1, timeout=PATIENCE) for _ in range(increments)]

    async def compete(key):
        async with AsyncExitStack() as stack:
            clients = await connect_many(cluster, rivals, stack)
            results = await asyncio.gather(*(count(client, key) for client in clients))
            assert sorted(chain(*results)) == list(range(1, rivals * increments + 1))
            stored = await clients[0].bucket("strong").get(key, timeout=PATIENCE)
            assert int(stored.value) == rivals * increments

    cluster.send_signal(signal.SIGSTOP, 3)
    # Only a client that has not yet noticed the frozen node waits for it.
    for number in range(20):
        asyncio.run(compete(f"counter-{number}"))


def test_short_lived_clients_succeed_beside_a_frozen_node_and_leave_it_hints(cluster):
    # Each command begins at a random seed, so some begin at the frozen one.
    keys = [f"key-{number}" for number in range(16)]
    cluster.send_signal(signal.SIGSTOP, 3)
    for key in keys:
        cluster.cli("put", key, f"value of {key}")
        assert cluster.build.run("get", key, profile=cluster.profile).stdout == f"value of {key}"

    def hints():
        return sum(cluster.metric(node, "annulet_hints_waiting") for node in (1, 2))

    # Anti-entropy would also bring the values, so the hints are counted.
    wait_for("a hint of each put", lambda: hints() >= len(keys))
    cluster.send_signal(signal.SIGCONT, 3)
    wait_for("the delivery of the hints", lambda: hints() == 0)
    cluster.kill(1, 2)
    with connect(cluster.profile) as client:
        for key in keys:
            assert client.bucket("default").get(key, level="one").text() == f"value of {key}"


@pytest.mark.parametrize(
    ("clients", "buckets", "callers", "size"),
    [
        pytest.param(1, ["default"], 64, 100 << 10, id="large puts of one client"),
        pytest.param(16, ["default", "lww"], 32, 250 << 10, id="two buckets"),
    ],
)
def test_no_put_fails_when_the_quorum_needs_a_slow_disk(
    cluster, delays, clients, buckets, callers, size
):
    written, failures = {bucket: [] for bucket in buckets}, []

    async def call(client, bucket, keys, timeout):
        for key in keys:
            try:
                await client.bucket(bucket).put(key, large(key, size), timeout=timeout)
                written[bucket].append(key)
            except annulet.Error as error:
                failures.append(str(error))

    async def put_all(connected, phase, puts, timeout):
        calls = []
        for caller in range(callers):
            bucket = buckets[caller * len(buckets) // callers]
            keys = [f"{phase}-{caller}-{number}" for number in range(puts)]
            calls.append(call(connected[caller % clients], bucket, keys, timeout))
        await asyncio.gather(*calls)

    async def load():
        async with AsyncExitStack() as stack:
            connected = await connect_many(cluster, clients, stack)
            # The node first learns that its syncs are fast.
            await put_all(connected, "fast", 4, PATIENCE)
            with delays.slow(sync_us=SYNC_US):
                await put_all(connected, "slow", 6, None)

    cluster.kill(3)
    asyncio.run(load())
    assert not failures, f"{len(failures)} puts failed, first: {failures[0]}"
    for bucket, keys in written.items():
        assert wrong_keys(cluster, bucket, keys, size) == []
