"""The feature level beside nodes of the previous release."""

from __future__ import annotations

import pytest

from harness import NODES, RELEASES, Cluster, lay_out, substitute

pytestmark = pytest.mark.long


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
