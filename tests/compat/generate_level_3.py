"""The part of a stored-data fixture that needs 0.3.0 or later."""

from __future__ import annotations

from typing import Any

import stored
from harness import Cluster, wait_for

LIMIT = 64 << 10
PAGE = stored.large("page", 2 << 10)


def generate(cluster: Cluster) -> dict[str, Any]:
    """Returns the entries for the manifest. All nodes run before and after."""
    cluster.cli("bucket", "create", "quota", "--mode", "lww", "--max-bytes", LIMIT)
    cluster.cli("bucket", "create", "redis", "--mode", "strong")
    with stored.redis(cluster, "redis") as call:
        assert call("HSET hash name Ada visits 41") == 2
        assert call("INCRBY count 41") == 41
    return {"cached": evict(cluster), "size_limits": stored.size_limits(cluster)}


def evict(cluster: Cluster) -> dict[str, str | None]:
    """Leaves a cache with evicted and live values. An evicted key maps to None."""
    cluster.cli("bucket", "create", "cache", "--mode", "lww", "--max-bytes", LIMIT, "--evict")
    old, new = [f"old-{n}" for n in range(64)], ["new-0", "new-1"]
    with stored.connect(cluster.profile) as client:
        cache = client.bucket("cache")
        for key in old:
            cache.put(key, PAGE, level="all")
        gone = wait_for("an eviction", lambda: [k for k in old if not cache.get(k, level="all")])
        # With room to spare, no node evicts more when it opens the fixture.
        cluster.cli("bucket", "set", "cache", "--max-bytes", 16 * LIMIT)
        for key in new:
            cache.put(key, PAGE, level="all")
    return dict.fromkeys(gone) | dict.fromkeys(new, stored.show(PAGE))
