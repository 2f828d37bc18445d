"""Scans, batches and backups of every mode, between this build and the previous release."""

from __future__ import annotations

import pytest

import stored
from harness import NODES, Cluster, lay_out

pytestmark = pytest.mark.long

DELETED = sorted(stored.SAMPLES)[::3]
LIVE = {key: value for key, value in stored.SAMPLES.items() if key not in DELETED}


def fill(cluster):
    stored.write_samples(cluster)
    for mode in stored.MODES:
        for key in DELETED:
            cluster.cli("delete", key, "--bucket", mode)


def check_reads(build, cluster):
    for mode in stored.MODES:

        def lines(*command, code=0, mode=mode):
            done = build.run(*command, "--bucket", mode, profile=cluster.profile, code=code)
            return sorted(done.stdout.splitlines())

        assert lines("scan", "--keys") == sorted(LIVE), mode
        assert lines("scan") == sorted(f"{key}\t{value}" for key, value in LIVE.items()), mode
        found = "\n".join(lines("mget", *stored.SAMPLES, code=None))
        assert [key for key, value in stored.SAMPLES.items() if value in found] == list(LIVE), mode


def test_an_old_client_scans_and_backs_up_new_nodes(current, released, tmp_path):
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        assert cluster.await_feature_level(current) >= 6
        fill(cluster)
        check_reads(current, cluster)
        check_reads(released, cluster)
        released.run("backup", tmp_path / "backup", profile=cluster.profile)
    with stored.one_node(current, tmp_path / "target") as target:
        target.cli("restore", tmp_path / "backup")
        check_reads(current, target)


def test_a_new_client_reads_every_mode_throughout_an_upgrade(current, released, tmp_path):
    lay_out(released, tmp_path / "cluster", partitions=8)
    with Cluster(released, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        cluster.await_feature_level(released)
        fill(cluster)
        for node in NODES:
            check_reads(current, cluster)
            cluster.stop(node)
            cluster.start(node, build=current)
        cluster.await_feature_level(current)
        check_reads(current, cluster)
