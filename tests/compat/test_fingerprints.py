"""Stored fingerprints are used after an upgrade, unless an older release has outdated them."""

from __future__ import annotations

import pytest

from harness import RELEASES, Build, Cluster, lay_out

pytestmark = pytest.mark.long


@pytest.mark.parametrize("version", list(RELEASES)[1:])
def test_a_downgrade_leaves_no_stale_fingerprints(current, version, tmp_path):
    old = Build.released(version)
    # With fewer partitions the cluster would double them, which also makes a node scan.
    lay_out(old, tmp_path / "cluster", nodes=2)
    with Cluster(old, tmp_path / "cluster") as cluster:

        def write(value):
            pairs = [f"{n}={value}" for n in range(64)]
            old.run("mput", "--level", "all", *pairs, profile=cluster.profile)
            cluster.cli("put", value, value, "--level", "all", "--ttl", "1h")
            cluster.cli("cluster", "repair", "--wait")

        def upgrade():
            """Returns the number of ranges that had no fingerprints."""
            cluster.start(1, build=current)
            write("new")
            assert cluster.metric(1, "annulet_fingerprint_mismatches_total") == 0
            return cluster.metric(1, "annulet_indexed_ranges_total")

        # Node 2 keeps the feature level from rising.
        cluster.start(1, 2)
        write("first")
        cluster.stop(1)
        assert upgrade() == 0
        cluster.stop(1)
        cluster.start(1)
        write("second")
        cluster.kill(1)
        # From 0.5.0, a journal keeps the stored fingerprints right after a crash.
        assert (upgrade() == 0) == old.is_at_least("0.5.0")
