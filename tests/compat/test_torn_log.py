"""A node with a torn write-ahead log, among nodes of 0.1.0.

It recovers its metadata from them. They cannot list their Paxos promises, so its ranges wait until
they are upgraded.
"""

from __future__ import annotations

import pytest

from harness import NODES, Cluster, lay_out, wait_for

pytestmark = pytest.mark.long

# The header of a record of 100 bytes, and a body that was never written.
TORN_RECORD = b"\xde\xad\xbe\xef\x64\x00\x01" + bytes(100)


def test_a_torn_node_votes_at_once_and_serves_after_the_upgrade(current, first_release, tmp_path):
    root = tmp_path / "cluster"
    lay_out(first_release, root, partitions=8)
    with Cluster(first_release, root) as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "before", "--mode", "lww")
        cluster.kill(3)
        cluster.cli("put", "missed", "value", "--bucket", "before")
        with max(root.glob("node-3/data/store/*.log")).open("ab") as log:
            log.write(TORN_RECORD)
        cluster.launch(3, current)
        log = cluster.config(3).with_suffix(".err")
        wait_for("the metadata log", lambda: "recovered the metadata log" in log.read_text())
        cluster.stop(1)
        cluster.cli("bucket", "create", "after", "--mode", "lww")
        names = {bucket["name"] for bucket in cluster.cli("bucket", "list")["buckets"]}
        assert names >= {"before", "after"}
        status, _, body = cluster.request(3, "GET", "/readyz")
        assert (status, body.strip()) == (503, b"recovering")

        cluster.start(1, build=current)
        cluster.stop(2)
        cluster.start(2, build=current)
        cluster.await_ready(3)
        cluster.stop(1, 2)
        get = ["get", "missed", "--bucket", "before", "--level", "one"]
        assert current.run(*get, profile=cluster.profile).stdout == "value"
