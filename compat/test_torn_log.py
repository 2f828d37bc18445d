"""A node with a torn write-ahead log recovers its metadata from voters of the release."""

from __future__ import annotations

import pytest

from harness import NODES, Cluster, lay_out

pytestmark = pytest.mark.long

# The header of a record of 100 bytes, and a body that was never written.
TORN_RECORD = b"\xde\xad\xbe\xef\x64\x00\x01" + bytes(100)


def test_a_torn_directory_of_the_release_is_migrated_and_votes_again(current, released, tmp_path):
    root = tmp_path / "cluster"
    lay_out(released, root, partitions=8)
    with Cluster(released, root) as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "before", "--mode", "lww")
        cluster.kill(3)
        with max(root.glob("node-3/data/store/*.log")).open("ab") as log:
            log.write(TORN_RECORD)
        cluster.start(3, build=current)
        cluster.stop(1)
        cluster.cli("bucket", "create", "after", "--mode", "lww")
        names = {bucket["name"] for bucket in cluster.cli("bucket", "list")["buckets"]}
        assert names >= {"before", "after"}
