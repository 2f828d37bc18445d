"""Compressed blob files need no new disk format."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from harness import RELEASES, Build, Cluster, lay_out, substitute

pytestmark = pytest.mark.long

TEXT = "a line of text, " * 4000


def test_the_first_release_of_disk_format_2_reads_them(current: Build, tmp_path: Path) -> None:
    released, root = Build.released("0.2.0"), tmp_path / "cluster"
    lay_out(released, root, nodes=1, partitions=8)
    level = RELEASES["0.2.0"].feature_level
    substitute(root / "cluster.toml", r"\A", f"feature_level_max = {level}\n")
    settings = ("lz4", "zstd", "none")
    with Cluster(released, root) as cluster:
        for setting in settings:
            variables = (("ANNULET_SERVER_BLOB_COMPRESSION", setting),)
            cluster.start(1, build=replace(current, variables=variables))
            cluster.cli("put", setting, TEXT)
            cluster.stop(1)
        lz4, zstd, plain = (file.stat().st_size for file in sorted(root.rglob("*.blob")))
        assert zstd < lz4 < len(TEXT) < plain
        cluster.start(1)
        for setting in settings:
            assert released.run("get", setting, profile=cluster.profile).stdout == TEXT
