"""A released client does not see a bucket with home regions, and keeps using all others."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness import NODES, Build, Cluster, lay_out

pytestmark = pytest.mark.long


def test_an_old_client_sees_a_bucket_only_while_it_has_no_home(
    current: Build, tmp_path: Path
) -> None:
    released = Build.released("0.3.0")
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)

        def old(command: str, code: int = 0) -> str:
            done = released.run(*command.split(), profile=cluster.profile, code=code)
            return done.stdout + done.stderr

        cluster.cli("bucket", "create", "homed", "--cache", "1MiB", "--regions", "current")
        cluster.cli("put", "k", "v", "--bucket", "homed")
        assert "homed" not in old("bucket list")
        assert "homed" in old("put k other --bucket homed", code=2)
        old("put k v")
        old("bucket create other --mode strong")
        cluster.cli("bucket", "set", "homed", "--regions", "all")
        assert old("get k --bucket homed") == "v"
