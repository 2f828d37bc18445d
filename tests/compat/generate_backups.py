"""The backups of a stored-data fixture, whose kinds need 0.6.0 or later."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from annulet import sync

import stored
from harness import Build

MODES: Final = ("lww", "siblings", "strong")
KEYS = [f"key-{n}" for n in range(24)]
YEAR_2200 = 7_258_118_400


def generate(build: Build, root: Path, backups: Path) -> dict[str, Any]:
    """Writes a base, changes the data, and then writes a backup of each kind.

    Returns the entries for the manifest.
    """
    with stored.one_node(build, root) as cluster, stored.connect(cluster.profile) as client:
        for mode in MODES:
            client.create_bucket(mode, mode=mode)
            for key in KEYS:
                client.bucket(mode).put(key, f"{mode} {key}")
        cluster.cli("backup", backups / "base")
        for mode in MODES:
            change(client.bucket(mode))
        cluster.cli("backup", backups / "differential", "--base", backups / "base")
        cluster.cli("backup", backups / "encrypted", "--recipient", stored.RECIPIENT)
        for shard in range(2):
            cluster.cli("backup", backups / "sharded", "--shard", f"{shard}/2")
        content = {mode: stored.content(client.bucket(mode)) for mode in MODES}
        assert all(len(records) == len(KEYS) + 2 for records in content.values())
        return {"backed_up": content, "backed_up_policies": stored.policies(client)}


def change(bucket: sync.Bucket) -> None:
    """Deletes one key, adds three, and writes one again, which can make a sibling."""
    bucket.delete(KEYS[0])
    bucket.put(KEYS[1], b"again")
    bucket.put(b"binary\x00\xff", bytes(range(256)))
    bucket.put("large", stored.large("backup", 96 << 10))
    bucket.put("expires", b"in 2200", expires_at=YEAR_2200)
