"""Released and current clients exclude each other from a lock."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import NODES, Build, Cluster, lay_out

pytestmark = pytest.mark.long


@pytest.mark.parametrize("servers", ["released", "current"])
def test_a_lock_has_one_holder_across_versions(
    current: Build, released: Build, servers: str, tmp_path: Path
) -> None:
    builds = {"released": released, "current": current}
    journal = tmp_path / "journal"
    journal.touch()
    lay_out(builds[servers], tmp_path / "cluster", partitions=8)
    with Cluster(builds[servers], tmp_path / "cluster") as cluster, ThreadPoolExecutor() as pool:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "locks", "--mode", "strong")
        command = ("lock_workload.py", cluster.profile, journal)
        list(pool.map(lambda name: builds[name].script(*command, name), builds))
    lines = [line.split() for line in journal.read_text().splitlines()]
    assert lines[::2] == lines[1::2], "a holder entered before the previous one had left"
    tokens = [int(token) for _, token in lines[::2]]
    assert tokens == sorted(set(tokens))
    assert {name for name, _ in lines} == set(builds)
