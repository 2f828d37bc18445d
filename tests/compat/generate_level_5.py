"""The part of a stored-data fixture that needs 0.5.0 or later."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from pathlib import Path
from typing import Any

from annulet import sync

import stored
from harness import Build, Cluster, lay_out, wait_for

ALL_NODES = (1, 2, 3, 4)
KEYS = [f"key-{n}" for n in range(96)]
# It makes the move slow enough to be interrupted, and is not part of the stored configuration.
SLOW_LINK = (("ANNULET_SERVER_LIMITS_WAN_BYTES_PER_SECOND", "10000"),)


def generate(build: Build, root: Path, fixture: Path) -> dict[str, Any]:
    """Writes a third cluster, with nodes 1 and 3 in `eu` and nodes 2 and 4 in `us`.

    All of them crash while bucket `moving` moves from `eu` to `us`, and bucket `cache` stays.
    Returns the entries for the manifest.
    """
    lay_out(build, root, nodes=len(ALL_NODES), partitions=16, regions="eu,us")
    with Cluster(dataclasses.replace(build, variables=SLOW_LINK), root) as cluster:
        cluster.start(*ALL_NODES)
        cluster.await_feature_level(build)
        with stored.connect(cluster.profile) as client:
            create = ["bucket", "create", "--replicas", "2", "--regions", "eu"]
            cluster.cli(*create, "moving", "--mode", "strong")
            cluster.cli(*create, "cache", "--mode", "lww", "--max-bytes", "16MiB", "--evict")
            expected = move_partly(client)
            records = {name: retried(stored.read, client.bucket(name), KEYS) for name in expected}
            status = client.bucket_move_status("moving")
            cluster.kill(*ALL_NODES)
    assert status.partitions_left > status.partitions / 4, "the move was too fast"
    for name, values in expected.items():
        found = {key: record["value"] for key, record in records[name].items() if record}
        assert found == {key: stored.show(value) for key, value in values.items()}, name
    fixture.mkdir()
    stored.pack(root, fixture)
    return {f"move_{name}": records[name] for name in records}


def move_partly(client: sync.Client) -> dict[str, dict[str, bytes]]:
    """Writes before the move and after its first switch. Returns the values of each bucket."""
    # Every eighth value is large enough for a blob file.
    values = {k: stored.large(k, (2 if n % 8 else 8) << 10) for n, k in enumerate(KEYS)}
    cached = {key: key.encode() for key in KEYS[:8]}
    moving = client.bucket("moving")
    for key, value in values.items():
        moving.put(key, value)
    for key, value in cached.items():
        client.bucket("cache").put(key, value)
    client.move_bucket("moving", regions=["us"])

    def has_switched() -> bool:
        status = client.bucket_move_status("moving")
        return status.partitions_left < status.partitions

    wait_for("the first partition to switch", has_switched)
    for key in KEYS[1::4]:
        values[key] = b"during the move"
        retried(moving.put, key, values[key])
    for key in KEYS[2::8]:
        del values[key]
        retried(moving.delete, key)
    return {"moving": values, "cache": cached}


def retried(call: Callable[..., Any], *arguments: object) -> Any:
    """0.5.0 fails a call that reaches a new replica before that is ready."""

    def attempt() -> list[Any] | None:
        try:
            return [call(*arguments)]
        except sync.Unavailable:
            return None

    return wait_for("the new replicas", attempt)[0]
