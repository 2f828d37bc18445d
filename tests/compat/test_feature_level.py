"""The feature level beside clients and nodes of the previous release."""

from __future__ import annotations

import sys
from contextlib import contextmanager

import pytest

from harness import NODES, RELEASES, Cluster, lay_out, running, substitute, wait_for

pytestmark = pytest.mark.long

HOLD = "feature_level_max = 1\n"
# Connects, waits for the file that announces the raise, and then changes buckets.
OLD_CLIENT = """
import pathlib, sys, time
from annulet import sync

with sync.connect(timeout=60) as client:
    print('"connected"', flush=True)
    while not pathlib.Path(sys.argv[1]).exists():
        time.sleep(0.05)
    client.create_bucket("new", mode="lww", grace=10, max_bytes=1 << 20)
    assert client.set_bucket("new", ttl=60).ttl == 60
    client.bucket("new").put("k", b"v")
"""


@contextmanager
def held(released, root):
    """A cluster of the previous release at level 1, with a value in it."""
    lay_out(released, root, partitions=8)
    substitute(root / "cluster.toml", r"\A", HOLD)
    with Cluster(released, root) as cluster:
        cluster.start(*NODES)
        cluster.cli("put", "k", "v", "--level", "all")
        yield cluster


def test_a_new_node_stays_unready_and_names_the_nodes_that_hold_the_level(
    current, released, tmp_path
):
    with held(released, tmp_path / "cluster") as cluster:
        cluster.stop(1)
        cluster.launch(1, current)
        log = cluster.config(1).with_suffix(".err")
        others = [cluster.addresses[node] for node in (2, 3)]
        wait_for("the names", lambda: all(f"{at} (level 1)" in log.read_text() for at in others))
        assert cluster.request(1, "GET", "/readyz")[0] == 503
        features = cluster.cli("cluster", "status", code=None)["features"]
        assert {one["address"]: one["level"] for one in features["holdouts"]} == dict.fromkeys(
            others, 1
        )
        status = current.run("cluster", "status", profile=cluster.profile, code=None).stdout
        assert "is waiting for: " in status
        assert all(f"{address} (level 1)" in status for address in others)
        for build in (current, released):
            assert build.run("get", "k", profile=cluster.profile).stdout == "v"

        # The upgrade step of the changelog.
        substitute(cluster.root / "cluster.toml", HOLD, "")
        for node in (2, 3):
            cluster.stop(node)
            cluster.start(node)
        cluster.await_ready(1)
        assert current.run("get", "k", "--level", "all", profile=cluster.profile).stdout == "v"


def test_an_old_client_with_a_view_of_level_1_changes_buckets(current, released, tmp_path):
    with held(released, tmp_path / "cluster") as cluster:
        log, signal = tmp_path / "client", tmp_path / "raised"
        command = [sys.executable, "-c", OLD_CLIENT, str(signal)]
        with running(command, log, released.env(cluster.profile)) as client:
            wait_for("the client", lambda: "connected" in log.with_suffix(".out").read_text())
            cluster.stop(*NODES)
            cluster.start(*NODES, build=current)
            signal.touch()
            assert client.wait(120) == 0, log.with_suffix(".err").read_text()
        bucket = cluster.cli("bucket", "show", "new")
        assert (bucket["grace_ms"], bucket["max_bytes"]) == (10_000, 1 << 20)


def test_all_nodes_can_return_to_the_previous_release_at_its_level(current, released, tmp_path):
    level = RELEASES[released.version].feature_level
    lay_out(released, tmp_path / "cluster", partitions=8)
    substitute(tmp_path / "cluster/cluster.toml", r"\A", f"feature_level_max = {level}\n")
    with Cluster(released, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)

        def use(build, replicas):
            for node in NODES:
                cluster.stop(node)
                cluster.start(node, build=build)
            build.run("put", f"key-{replicas}", "v", profile=cluster.profile)
            for command in [["move", "default", "--replicas", replicas], ["erase"]]:
                current.run("bucket", *command, profile=cluster.profile)
            assert cluster.cli("cluster", "status")["features"]["level"] == level

        use(current, replicas=2)
        use(released, replicas=3)
        released.run("mget", "key-2", "key-3", "--level", "all", profile=cluster.profile)
