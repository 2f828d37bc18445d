"""The feature level rises after an upgrade. The release's clients keep working; its nodes do not
join any more."""

from __future__ import annotations

import json
import re
import shutil
import sys

import pytest

from harness import NODES, RELEASES, Build, Cluster, execute, lay_out, running, substitute, wait_for

pytestmark = pytest.mark.long

HOUR_MS = 3_600_000
WEEK_MS = 7 * 24 * HOUR_MS
# Connects, and then follows the log across epochs that it cannot decode.
OLD_CLIENT = """
import subprocess, sys
from annulet import sync

profile, current = sys.argv[1:]
with sync.connect(profile=profile, timeout=60) as client:
    client.bucket("default").put("k", b"v")
    for name in ["first", "second"]:
        create = [current, "bucket", "create", name, "--mode", "lww", "--grace", "10s"]
        subprocess.run(create, check=True)
        assert name in [bucket.name for bucket in client.buckets()]
        client.bucket(name).put("k", b"v")
        assert client.set_bucket(name, ttl=60).ttl == 60
        assert client.bucket(name).get("k").value == b"v"
"""


def graces(cluster, current):
    listed = current.run("--json", "bucket", "list", profile=cluster.profile)
    return {bucket["name"]: bucket["grace_ms"] for bucket in json.loads(listed.stdout)["buckets"]}


def test_a_grace_is_refused_until_the_last_node_is_upgraded(current, first_release, tmp_path):
    lay_out(first_release, tmp_path / "cluster", partitions=8)
    with Cluster(first_release, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        set_grace = ["bucket", "set", "default", "--grace", "1m"]
        for node in NODES:
            refused = current.run(*set_grace, profile=cluster.profile, code=2).stderr
            named = [other for other in NODES if cluster.addresses[other] in refused]
            assert named == [other for other in NODES if other >= node], refused
            # Whichever node proposes it, the old nodes must be able to read this epoch.
            create = ["bucket", "create", f"before-{node}", "--mode", "lww", "--ttl", "1m"]
            current.run(*create, profile=cluster.profile)
            cluster.stop(node)
            cluster.start(node, build=current)
        current.run(*set_grace, profile=cluster.profile)
        # The release's CLI leaves a grace alone, and its new buckets get the default.
        cluster.cli("bucket", "set", "default", "--ttl", "2h")
        cluster.cli("bucket", "create", "after", "--mode", "lww", "--ttl", "1m")
        before = {f"before-{node}": WEEK_MS for node in NODES}
        assert graces(cluster, current) == {"default": 60_000, **before, "after": HOUR_MS}


def test_an_old_client_follows_epochs_of_the_new_level(current, released, tmp_path):
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        command = [sys.executable, "-c", OLD_CLIENT, str(cluster.profile), str(current.binary)]
        execute(command, released.env(cluster.profile))
        assert graces(cluster, current) == {"default": WEEK_MS, "first": 10_000, "second": 10_000}


def test_an_old_node_cannot_join_after_the_raise(current, tmp_path):
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        level = cluster.await_feature_level(current)
        lower = [version for version in RELEASES if RELEASES[version].feature_level < level]
        released = Build.released(lower[-1])
        cluster.configure_joiner(4)
        log = tmp_path / "old-joiner"
        with running(released.command("serve", "--config", cluster.config(4)), log, released.env()):
            wait_for(
                "advice",
                lambda: re.search("upgrade th(e|is) node", log.with_suffix(".err").read_text()),
            )
            assert len(cluster.cli("cluster", "status")["members"]) == len(NODES)
        shutil.rmtree(cluster.config(4).parent / "data")
        cluster.start(4)
        assert len(cluster.cli("cluster", "status")["members"]) == len(NODES) + 1


@pytest.mark.parametrize("old", NODES)
def test_a_cluster_founded_with_an_old_node_starts_at_its_level(current, old, tmp_path):
    """The old node is the first, the second and the last by address. 0.1.0 has no `peers`."""
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        old = sorted(NODES, key=cluster.addresses.get)[old - 1]
        peers = f"peers = {json.dumps([*cluster.addresses.values()])}"
        for node in NODES:
            substitute(cluster.config(node), r"(?m)^cluster = .*$", peers)
            cluster.launch(node, Build.released("0.2.0") if node == old else current)
        for node in NODES:
            cluster.await_ready(node)
        cluster.cli("put", "k", "v", "--level", "all")
        features = cluster.cli("cluster", "status")["features"]
        assert features["level"] == 2
        assert [node["address"] for node in features["holdouts"]] == [cluster.addresses[old]]
        cluster.stop(old)
        cluster.start(old)
        assert cluster.await_feature_level(current) > 2


def test_a_node_can_return_to_0_2_0_only_until_the_level_rises(current, tmp_path):
    old = Build.released("0.2.0")
    lay_out(old, tmp_path / "cluster", partitions=8)
    with Cluster(old, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)

        def restart(node, build):
            cluster.stop(node)
            cluster.start(node, build=build)

        def read():
            return old.run("get", "k", "--level", "all", profile=cluster.profile).stdout

        # Large enough to be stored in a blob file.
        value = "v" * 20_000
        restart(1, current)
        cluster.cli("put", "k", value, "--level", "all")
        restart(1, old)
        assert read() == value
        assert cluster.metric(1, "annulet_damaged_total") == 0
        for node in NODES:
            restart(node, current)
        cluster.await_feature_level(current)
        assert read() == value
        cluster.stop(1)
        refused = old.run("serve", "--config", cluster.config(1), code=3).stderr
        assert "requires a newer version" in refused
        cluster.start(1, build=current)
        assert read() == value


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
            move = ["bucket", "move", "default", "--clients-upgraded", "--replicas", replicas]
            for command in [["put", f"key-{replicas}", "v"], move, ["bucket", "erase"]]:
                build.run(*command, profile=cluster.profile)
            assert cluster.cli("cluster", "status")["features"]["level"] == level

        use(current, replicas=2)
        use(released, replicas=3)
        released.run("mget", "key-2", "key-3", "--level", "all", profile=cluster.profile)
