"""A release without shards, bases and encryption must never restore a part as the whole."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import annulet.sync
import pytest

from harness import PATIENCE, Build, Cluster
from stored import RECIPIENT, one_node

pytestmark = pytest.mark.long

VALUES = {b"key-%d" % number: b"value-%d" % number for number in range(200)}


def values(cluster: Cluster) -> dict[bytes, bytes]:
    with annulet.sync.connect(profile=cluster.profile, timeout=PATIENCE) as client:
        return {entry.key: entry.value for entry in client.bucket("default").scan_entries()}


@pytest.fixture(scope="module")
def old() -> Build:
    """The last release that reads only version 1 of the format."""
    return Build.released("0.5.0")


@pytest.fixture(scope="module")
def source(current: Build, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with one_node(current, tmp_path_factory.mktemp("source") / "cluster") as cluster:
        with annulet.sync.connect(profile=cluster.profile, timeout=PATIENCE) as client:
            client.bucket("default").multi_put(list(VALUES.items()))
        yield cluster


def test_a_release_restores_a_plain_full_backup(
    released: Build, old: Build, source: Cluster, tmp_path: Path
) -> None:
    saved = source.cli("backup", tmp_path / "full")
    for build in {old, released}:
        with one_node(build, tmp_path / f"target-{build.version}") as target:
            assert target.cli("backup", "verify", tmp_path / "full")["sha256"] == saved["sha256"]
            target.cli("restore", tmp_path / "full")
            assert values(target) == VALUES


def test_a_release_refuses_the_newer_kinds(old: Build, source: Cluster, tmp_path: Path) -> None:
    source.cli("backup", tmp_path / "full")
    source.cli("put", "key-0", "value-0")
    source.cli("backup", tmp_path / "differential", "--base", tmp_path / "full")
    source.cli("backup", tmp_path / "encrypted", "--recipient", RECIPIENT)
    for shard in range(2):
        source.cli("backup", tmp_path / "sharded", "--shard", f"{shard}/2")
    with one_node(old, tmp_path / "target") as target:
        for name in ("sharded", "sharded/0-of-2", "differential", "encrypted"):
            for command in (["restore"], ["backup", "verify"]):
                done = old.run(
                    "--json", *command, tmp_path / name, profile=target.profile, code=None
                )
                assert done.returncode in (2, 3), (name, done.stdout)
                # The directory of a sharded backup has no manifest of its own.
                if name != "sharded":
                    assert "version 2" in json.loads(done.stderr)["error"]["message"]
        assert values(target) == {}


def test_a_released_backup_restores_but_is_no_base(
    current: Build, old: Build, source: Cluster, tmp_path: Path
) -> None:
    old.run("backup", tmp_path / "old", profile=source.profile)
    with one_node(current, tmp_path / "target") as target:
        target.cli("restore", tmp_path / "old")
        assert values(target) == VALUES
    source.cli("backup", tmp_path / "refused", "--base", tmp_path / "old", code=2)
    assert source.cli("backup", tmp_path / "full", "--full-every", "7d")["base"] is None
    listed = source.cli("backup", "list", tmp_path)["backups"]
    assert {one["name"]: one["state"] for one in listed} == {"old": "complete", "full": "complete"}
