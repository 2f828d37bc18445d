"""The previous release restores a backup of the current build."""

from __future__ import annotations

import pytest

import stored

pytestmark = pytest.mark.long


def test_the_previous_release_restores_a_full_backup(current, released, tmp_path):
    with stored.one_node(current, tmp_path / "source") as source:
        stored.write_samples(source)
        saved = source.cli("backup", tmp_path / "full")
        with stored.connect(source.profile) as client:
            expected = [stored.content(client.bucket(mode)) for mode in stored.MODES]
    with stored.one_node(released, tmp_path / "target") as target:
        assert target.cli("backup", "verify", tmp_path / "full")["sha256"] == saved["sha256"]
        target.cli("restore", tmp_path / "full")
        with stored.connect(target.profile) as client:
            assert [stored.content(client.bucket(mode)) for mode in stored.MODES] == expected
