"""Size limits need feature level 3. Released clients and backups work with limited buckets."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import NODES, Build, Cluster, execute, lay_out, wait_for

pytestmark = pytest.mark.long

MIB = 1 << 20
# Connects first, so that it must follow epochs that it cannot decode.
USE_NEW_BUCKETS = """
import subprocess, sys
from annulet import sync

with sync.connect(timeout=60) as client:
    for mode, *flags in [("lww", "--evict"), ("siblings",), ("strong",)]:
        create = ["bucket", "create", mode, "--mode", mode, "--max-bytes", "1MiB", *flags]
        subprocess.run([sys.argv[1], *create], check=True)
        assert mode in [bucket.name for bucket in client.buckets()]
        client.bucket(mode).put("k", b"v")
        assert client.set_bucket(mode, ttl=60).ttl == 60
        assert client.bucket(mode).get("k").value == b"v"
"""


@pytest.fixture
def released() -> Build:
    """The last release without size limits."""
    return Build.released("0.2.0")


@pytest.fixture
def cluster(current: Build, tmp_path: Path) -> Iterator[Cluster]:
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as started:
        started.start(*NODES)
        yield started


@pytest.fixture
def old_cluster(released: Build, tmp_path: Path) -> Iterator[Cluster]:
    lay_out(released, tmp_path / "old", partitions=8)
    with Cluster(released, tmp_path / "old") as started:
        started.start(*NODES)
        yield started


def limits(cluster: Cluster, current: Build) -> dict[str, tuple[int, bool]]:
    listed = json.loads(current.run("--json", "bucket", "list", profile=cluster.profile).stdout)
    return {b["name"]: (b["max_bytes"], b["evict"]) for b in listed["buckets"] if b["max_bytes"]}


def test_a_limit_is_refused_until_the_last_node_is_upgraded(
    old_cluster: Cluster, current: Build
) -> None:
    commands = ["bucket create pages --cache 1MiB", "bucket set default --max-bytes 1MiB"]
    for node in NODES:
        for command in commands:
            refused = current.run(*command.split(), profile=old_cluster.profile, code=2).stderr
            assert "a size limit requires feature level 3" in refused
            named = [other for other in NODES if old_cluster.addresses[other] in refused]
            assert named == [other for other in NODES if other >= node], refused
        old_cluster.stop(node)
        old_cluster.start(node, build=current)
    for command in commands:
        current.run(*command.split(), profile=old_cluster.profile)
    assert limits(old_cluster, current) == {"default": (MIB, False), "pages": (MIB, True)}


def test_an_old_client_uses_limited_buckets_and_keeps_their_limits(
    cluster: Cluster, current: Build, released: Build
) -> None:
    execute(
        [sys.executable, "-c", USE_NEW_BUCKETS, str(current.binary)], released.env(cluster.profile)
    )
    for command in ["bucket list", "cluster status", "bucket delete siblings --yes"]:
        released.run(*command.split(), profile=cluster.profile)
    assert limits(cluster, current) == {"lww": (MIB, True), "strong": (MIB, False)}


def test_an_old_client_obeys_a_quota_and_sees_an_eviction_as_a_miss(
    cluster: Cluster, released: Build
) -> None:
    def old(*args: str, code: int | None = 0) -> tuple[int, str]:
        done = released.run(*args, profile=cluster.profile, code=code)
        return done.returncode, done.stderr

    old("put", "large", "v" * 4096, "--level", "all")
    cluster.cli("bucket", "set", "default", "--max-bytes", "1KiB")
    keys = (f"key-{number}" for number in range(100_000))
    for level in ["quorum", "available"]:
        wait_for(
            f"a refusal at {level}",
            lambda level=level: (
                "quota" in old("put", next(keys), "v", "--level", level, code=None)[1]
            ),
        )
    wait_for("the documented kind", lambda: "Internal" in old("put", next(keys), "v", code=None)[1])
    cluster.cli("bucket", "set", "default", "--evict")
    assert wait_for("an eviction", lambda: old("get", "large", code=None)[0]) == 1
    old("put", "small", "v")


def test_a_backup_with_limits_restores_without_them_in_a_release(
    cluster: Cluster, old_cluster: Cluster, current: Build, released: Build, tmp_path: Path
) -> None:
    backup, profile = tmp_path / "backup", old_cluster.profile
    cluster.cli("bucket", "create", "pages", "--cache", "1MiB")
    cluster.cli("bucket", "set", "default", "--max-bytes", "1MiB")
    cluster.cli("put", "k", "v", "--bucket", "pages")
    cluster.cli("backup", backup)
    warnings = current.run("restore", backup, profile=profile).stderr
    for name in ["default", "pages"]:
        assert f"bucket {name} keeps max_bytes null instead of {MIB}" in warnings
    assert released.run("get", "k", "--bucket", "pages", profile=profile).stdout == "v"
    old_cluster.cli("restore", backup, "--bucket", "pages", "--as", "copy")
    assert released.run("get", "k", "--bucket", "copy", profile=profile).stdout == "v"
