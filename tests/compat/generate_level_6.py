"""The part of a stored-data fixture that needs 0.8.0 or later."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from annulet import sync

import stored
from harness import Build, Cluster, lay_out, wait_for

# With more nodes than replicas, a key that is hashed whole is not found.
ALL_NODES = (1, 2, 3, 4, 5)
GROUPS = [f"user:{number}" for number in (7, 8, 70, 712)]
GROUP_MAX_BYTES = 1 << 20
YEAR_2200 = 7_258_118_400


def generate(build: Build, root: Path, fixture: Path) -> dict[str, Any]:
    """Writes a cluster with a grouped bucket of each mode, and its backups.

    All of its nodes crash. Returns the entries for the manifest.
    """
    lay_out(build, root, nodes=len(ALL_NODES), partitions=16)
    with Cluster(build, root) as cluster:
        cluster.start(*ALL_NODES)
        level = cluster.await_feature_level(build)
        with stored.connect(cluster.profile) as client:
            for mode in stored.MODES:
                client.create_bucket(mode, mode=mode, group_by="/", group_max_bytes=GROUP_MAX_BYTES)
                write(client.bucket(mode), "sst")
        cluster.cli("backup", fixture / "backups/base")
        cluster.stop(*ALL_NODES)
        cluster.start(*ALL_NODES)
        with stored.connect(cluster.profile) as client:
            for mode in stored.MODES:
                write(client.bucket(mode), "wal")
            manifest = {"level": level} | client_artifacts(client)
            manifest["content"] = {m: stored.content(client.bucket(m)) for m in stored.MODES}
        cluster.cli("backup", fixture / "backups/differential", "--base", fixture / "backups/base")
        cluster.kill(*ALL_NODES)
    stored.pack(root, fixture)
    return {f"groups_{name}": value for name, value in manifest.items()}


def write(bucket: sync.Bucket, phase: str) -> None:
    """Gives each group live, deleted and expired keys."""
    level = None if bucket.name == "strong" else "all"
    for group in GROUPS:
        values = {f"{group}/{phase}/{n}": f"{group} {n}".encode() for n in range(4)}
        values[f"{group}/{phase}/large"] = stored.large(group + phase, 8 << 10)
        # A key without the separator is in the group of its name.
        values |= {group: b"bare"} if phase == "sst" else {}
        bucket.multi_put(values, level=level)
        bucket.put(f"{group}/{phase}/expires", b"in 2200", expires_at=YEAR_2200, level=level)
        bucket.put(f"{group}/{phase}/expired", b"expired", ttl=0.02, level=level)
        bucket.delete(f"{group}/{phase}/0", level=level)
    last = f"{GROUPS[-1]}/{phase}/expired"
    wait_for(f"{last} to expire", lambda: not bucket.exists(last))


def client_artifacts(client: sync.Client) -> dict[str, Any]:
    """A session token with writes below a quorum, and a cursor for each direction."""
    session = client.session()
    for mode in stored.MODES[:2]:
        session.bucket(mode).put(f"{GROUPS[0]}/session", b"new", level="one")
    cursors, prefix = {}, f"{GROUPS[0]}/"
    for direction in ("forward", "reverse"):
        scan = client.bucket("lww").scan(prefix=prefix, reverse=direction == "reverse", limit=3)
        assert len(list(scan)) == 3
        cursors[direction] = scan.cursor
    return {"session": session.to_bytes().hex(), "cursors": cursors}
