"""The part of a stored-data fixture that needs 0.4.0 or later."""

from __future__ import annotations

from pathlib import Path

import stored
from harness import Build, Cluster, lay_out


def generate(build: Build, root: Path, fixture: Path) -> None:
    """Writes a second cluster, with node 1 in `eu` and node 2 in `us`.

    Node 1 crashes with a forwarding hint for node 2.
    """
    lay_out(build, root, nodes=2, partitions=8, regions="eu,us")
    with Cluster(build, root) as cluster:
        cluster.start(1, 2)
        cluster.await_feature_level(build)
        cluster.cli("cluster", "set", "--regions", "eu,us")
        cluster.cli("bucket", "create", "homed", "--mode", "strong", "--regions", "eu")
        with stored.redis(cluster, "homed") as call:
            assert call("SADD set a b") == 2
        cluster.stop(2)
        cluster.cli("put", "forwarded", "value", "--level", "local_quorum")
        cluster.kill(1)
    fixture.mkdir()
    stored.pack(root, fixture)
