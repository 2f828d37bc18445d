"""Wrong wall clocks on nodes and clients lose no data. The test process has a true clock."""

from __future__ import annotations

import json
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import permutations
from pathlib import Path

import pytest
from annulet import sync

from clock_workload import TTL_S, expires_on_time
from clocks import Clock, ClockCluster, compile_shim
from harness import (
    GATEWAY_ENV,
    NODES,
    PATIENCE,
    PURGED,
    TOKEN,
    Build,
    await_output,
    lay_out,
    running,
    substitute,
    wait_for,
)
from stored import connect
from workload import MODES, value

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="clocks are faked with LD_PRELOAD"),
]

MINUTE, HOUR, DAY = 60, 3_600, 86_400
# The shortest grace period. Purging also pauses for this long after a start or a jump.
GRACE_S = 10
KEYS = [f"key-{n}" for n in range(20)]
LAG = "annulet_safe_time_lag_seconds"


@pytest.fixture(scope="module")
def shim(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_shim(tmp_path_factory.mktemp("shim"))


@contextmanager
def started(build: Build, root: Path, shim: Path) -> Iterator[ClockCluster]:
    """A cluster with true clocks and a bucket of each mode."""
    lay_out(build, root, partitions=8)
    cluster = ClockCluster(build, root, shim)
    with cluster:
        cluster.start(*NODES)
        for mode in MODES:
            cluster.cli("bucket", "create", mode, "--mode", mode)
        cluster.await_agreement()
        yield cluster


@pytest.fixture
def cluster(current: Build, tmp_path: Path, shim: Path) -> Iterator[ClockCluster]:
    with started(current, tmp_path / "cluster", shim) as cluster:
        yield cluster


def shorten_grace(cluster: ClockCluster) -> None:
    for mode in MODES:
        cluster.cli("bucket", "set", mode, "--grace", f"{GRACE_S}s")


def fill(cluster: ClockCluster) -> None:
    """Gives every replica values that look expired to a clock that is a day ahead."""
    with connect(cluster.profile) as client:
        for mode in MODES:
            level = None if mode == "strong" else "all"
            for key in KEYS:
                client.bucket(mode).put(key, b"old", ttl=12 * HOUR, level=level)


def count_missing(bucket: sync.Bucket, level: str | None = None) -> int:
    entries = bucket.multi_get(KEYS, level=level, timeout=10)
    return sum(not isinstance(entry, sync.Entry) or entry.value != b"old" for entry in entries)


def check_intact(cluster: ClockCluster) -> None:
    """Reads each replica alone before any quorum, so that read repair cannot hide a loss."""
    cluster.cli("cluster", "repair", "--wait")
    cluster.stop(*NODES)
    missing = {}
    for node in NODES:
        cluster.start(node)
        with connect(cluster.profile) as client:
            for mode in ["lww", "siblings"]:
                missing[f"{mode} on node {node}"] = count_missing(client.bucket(mode), "one")
        cluster.stop(node)
    cluster.start(*NODES)
    with connect(cluster.profile) as client:
        missing |= {mode: count_missing(client.bucket(mode)) for mode in MODES}
    assert not any(missing.values()), f"values are missing: {missing}"


def check_writable(cluster: ClockCluster) -> None:
    """Two clients take turns, so each must order its writes after those of the other."""
    for mode in MODES:
        with connect(cluster.profile) as one, connect(cluster.profile) as other:
            first, second = one.bucket(mode), other.bucket(mode)
            for key in KEYS:
                for writer, content in [
                    (first, b"1"),
                    (second, b"2"),
                    (first, None),
                    (second, b"3"),
                ]:
                    # Only siblings are read first: a read could tell the writer a timestamp.
                    seen = writer.get(key) if mode == "siblings" else None
                    context = seen.context if seen else None
                    if content:
                        writer.put(key, content, ttl=TTL_S, context=context)
                    else:
                        writer.delete(key, context=context)
                    assert value(writer, key) == content, (mode, key)
                assert expires_on_time(first, key), (mode, key)
            first.put("brief", b"brief", ttl=1)
            wait_for("the TTL to pass", lambda reader=second: not reader.exists("brief"))


def hold(seconds: float) -> None:
    """Lets a fault last. A correct node does nothing meanwhile, so there is no event to await."""
    time.sleep(seconds)


def await_purge(cluster: ClockCluster) -> None:
    wait_for("the purge", lambda: min(cluster.metrics(PURGED)) >= len(MODES) * len(KEYS))


def faults(client: Build, action: str, cluster: ClockCluster, *args: object) -> dict[str, int]:
    return json.loads(client.script("clock_workload.py", action, cluster.profile, *args))


def test_a_node_that_boots_alone_and_ahead_drops_nothing(cluster: ClockCluster) -> None:
    fill(cluster)
    cluster.stop(*NODES)
    cluster.set_clocks(DAY, 3)
    cluster.start(3)
    # The first sweep is due 100 ms after the start.
    hold(4)
    cluster.set_clocks(0, 3)
    cluster.start(1, 2)
    cluster.await_agreement()
    check_intact(cluster)


@pytest.mark.parametrize("offset_s", [-MINUTE, DAY], ids=["behind", "ahead"])
def test_new_clients_ignore_one_skewed_node(
    cluster: ClockCluster, current: Build, offset_s: int
) -> None:
    cluster.skew(3, offset_s)
    assert faults(current, "new-clients", cluster) == {}


@pytest.mark.parametrize("offset_s", [-MINUTE, DAY], ids=["behind", "ahead"])
def test_released_clients_lose_no_write_to_one_skewed_node(
    cluster: ClockCluster, released: Build, offset_s: int
) -> None:
    cluster.skew(3, offset_s)
    assert faults(released, "new-clients", cluster) == {}


@pytest.mark.parametrize("offset_s", [-MINUTE, MINUTE], ids=["behind", "ahead"])
def test_a_client_loses_nothing_when_its_clock_is_corrected(
    cluster: ClockCluster, current: Build, offset_s: int
) -> None:
    clock = Clock(cluster.root / "clock-client")
    clock.set(0)
    assert faults(clock.attach(current, cluster.shim), "corrected", cluster, offset_s) == {}


@contextmanager
def redis_gateway(cluster, build, offset_s):
    """Yields a function that sends a command, and returns the one line of its reply."""
    name = f"gateway{round(offset_s * 1000):+}"
    clock, log = Clock(cluster.root / f"clock-{name}"), cluster.root / name
    clock.set(offset_s)
    build = clock.attach(build, cluster.shim)
    flags = ["--redis", "127.0.0.1:0", "--db", "0=lww", "--timeout", "30s"]
    command = build.command("--json", "gateway", *flags)
    with running(command, log, build.env(cluster.profile) | GATEWAY_ENV) as process:
        port = await_output(process, log, "redis_url")[0]["redis_url"].rpartition(":")[2]
        connection = socket.create_connection(("127.0.0.1", int(port)), PATIENCE)
        with connection, connection.makefile() as replies:

            def call(line):
                connection.sendall(f"{line}\r\n".encode())
                return replies.readline().strip()

            assert call(f"AUTH {TOKEN}") == "+OK"
            yield call


def test_the_last_redis_write_wins_across_skewed_gateways(cluster, current):
    # A gateway corrects a large error of its clock, but cannot measure a small one.
    offsets = [-MINUTE, -0.4, -0.02, -0.003, 0, 0.02, DAY]
    with ExitStack() as stack:
        calls = {s: stack.enter_context(redis_gateway(cluster, current, s)) for s in offsets}
        for first, second in permutations(offsets, 2):
            for line, check, expected in [
                ("SET {} 22", "STRLEN {}", ":2"),
                ("DEL {}", "EXISTS {}", ":0"),
                ("PERSIST {}", "TTL {}", ":-1"),
            ]:
                key = f"{line.split()[0]}:{first}:{second}"
                assert calls[first](f"SET {key} 1 EX {HOUR}") == "+OK"
                assert calls[second](line.format(key)) in ("+OK", ":1"), key
                assert calls[0](check.format(key)) == expected, key


@pytest.mark.parametrize("state", ["running", "stopped"])
def test_values_survive_a_jump_of_all_clocks(cluster: ClockCluster, state: str) -> None:
    fill(cluster)
    # Sweeps are a minute apart. A restart brings the next one forward, to just after the jump.
    cluster.stop(*NODES)
    cluster.add_limits("sweep_ms = 4000")
    if state == "stopped":
        cluster.set_clocks(DAY, *NODES)
    cluster.start(*NODES)
    cluster.await_agreement()
    cluster.step_all(DAY)
    hold(10)
    cluster.step_all(0)
    check_intact(cluster)


def test_a_missed_strong_renewal_survives_a_jump_on_a_filling_disk(cluster: ClockCluster) -> None:
    cluster.stop(*NODES)
    cluster.add_limits("expired_kept_ms = 0")
    substitute(cluster.config(3), "disk_soft_percent = 100", "disk_soft_percent = 1")
    substitute(cluster.config(3), "repair_ms = 200", "repair_ms = 60000")
    cluster.start(*NODES)
    cluster.await_agreement()
    with connect(cluster.profile) as client:
        for key in KEYS:
            client.bucket("strong").put(key, b"old", ttl=15)
    # A new client cannot connect to the paused node, so the renewals never reach it.
    cluster.send_signal(signal.SIGSTOP, 3)
    with connect(cluster.profile) as client:
        assert all(client.bucket("strong").touch(key, ttl=12 * HOUR) for key in KEYS)
    cluster.send_signal(signal.SIGCONT, 3)
    cluster.step_all(DAY)
    hold(20)
    cluster.step_all(0)
    with connect(cluster.profile) as client:
        assert count_missing(client.bucket("strong")) == 0


def test_ranges_stay_writable_after_a_jump_of_all_clocks(cluster: ClockCluster) -> None:
    shorten_grace(cluster)
    fill(cluster)
    cluster.step_all(DAY)
    hold(2 * GRACE_S)
    cluster.step_all(0)
    purged = cluster.metrics(PURGED)
    check_writable(cluster)
    assert not any(purged)
    status = cluster.build.run("cluster", "status", profile=cluster.profile).stdout
    assert "closed in the future" not in status


@pytest.mark.parametrize("content", [b"new", None], ids=["put", "delete"])
def test_a_write_over_a_future_timestamp_takes_effect_or_names_the_clock(
    cluster: ClockCluster, content: bytes | None
) -> None:
    cluster.step_all(DAY)
    cluster.cli("put", "key", "old", "--bucket", "lww", "--level", "all")
    cluster.step_all(0)
    with connect(cluster.profile) as client:
        bucket = client.bucket("lww")
        try:
            bucket.put("key", content) if content else bucket.delete("key")
        except sync.Error as error:
            assert "clock" in str(error)
        else:
            assert value(bucket, "key", "all") == content


def test_trusting_the_clocks_resumes_reclaiming(cluster: ClockCluster) -> None:
    shorten_grace(cluster)
    fill(cluster)
    cluster.step_all(DAY)
    wait_for("a lag of a day", lambda: all(abs(lag - DAY) < HOUR for lag in cluster.metrics(LAG)))
    assert not any(cluster.metrics(PURGED))
    cluster.cli("cluster", "trust-clocks", "--yes")
    wait_for("safe time to catch up", lambda: max(cluster.metrics(LAG)) < MINUTE)
    await_purge(cluster)


def test_writes_of_two_clients_within_a_millisecond_keep_their_order(cluster):
    cluster.cli("bucket", "create", "fast", "--mode", "lww", "--durability", "async")
    with connect(cluster.profile) as one, connect(cluster.profile) as other:
        first, second = one.bucket("fast"), other.bucket("fast")
        lost = 0
        for _ in range(2_000):
            first.put("key", b"value")
            second.delete("key")
            lost += first.exists("key")
            first, second = second, first
        assert lost == 0
