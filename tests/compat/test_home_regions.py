"""An old client does not see a bucket that has home regions or moves, and uses all others."""

from __future__ import annotations

import json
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


def test_an_old_client_sees_a_bucket_only_while_it_does_not_move(
    current: Build, tmp_path: Path
) -> None:
    released = Build.released("0.4.0")
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)

        def old(command: str, code: int = 0) -> str:
            done = released.run(*command.split(), profile=cluster.profile, code=code)
            return done.stdout + done.stderr

        cluster.await_feature_level(current)
        cluster.cli("bucket", "create", "moved", "--mode", "lww")
        old("put k before --bucket moved")
        # The move cannot end while a member is down.
        cluster.stop(3)
        cluster.cli("bucket", "move", "moved", "--replicas=2", "--clients-upgraded", "--no-wait")
        assert "moved" in old("put k during --bucket moved", code=2)
        old("put k v")
        cluster.start(3)
        cluster.cli("bucket", "move", "moved")
        assert old("get k --bucket moved --level all") == "before"


@pytest.mark.parametrize("nodes", ["released", "current"])
def test_regions_change_together_with_other_settings_between_versions(
    current: Build, tmp_path: Path, nodes: str
) -> None:
    released = Build.released("0.4.0")
    server, client = (released, current) if nodes == "released" else (current, released)
    lay_out(server, tmp_path / "cluster", partitions=8)
    with Cluster(server, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)

        def run(command: str, code: int = 0) -> str:
            return client.run(*command.split(), profile=cluster.profile, code=code).stdout

        def settings() -> tuple[object, object]:
            shown = json.loads(run("bucket show pinned --json"))
            return bool(shown["regions"]), shown["ttl_ms"]

        run("bucket create pinned --mode strong")
        if client is current:
            run("bucket set pinned --regions current --read one", code=2)
            assert settings() == (False, None)
        run("bucket set pinned --regions current --ttl 1m")
        assert settings() == (True, 60_000)
