"""The part of a stored-data fixture that needs 0.2.0 or later."""

from __future__ import annotations

import shutil
import time
from typing import Any

import stored
from harness import NODES, PURGED, Cluster, wait_for
from workload import MODES


def generate(cluster: Cluster) -> dict[str, Any]:
    """Returns the entries for the manifest. All nodes run before and after."""
    manifest: dict[str, Any] = {"purged": purge(cluster), "quarantined": quarantine(cluster)}
    with stored.connect(cluster.profile) as client:
        client.create_bucket("primitives", mode="strong", grace=365 * 86_400)
        manifest["count"] = client.bucket("primitives").increment("count", 41)
        with client.bucket("primitives").lock("lock", 60) as lock:
            manifest["fencing_token"] = lock.token
    certs = cluster.root / "certs"
    cluster.build.run("cert", "client", "revoked", "--dir", certs, "--days", 3_000)
    cluster.cli("cert", "revoke", certs / "revoked.pem")
    cluster.cli("cluster", "set", "--auto-remove-after", "24h")
    cluster.cli("node", "maintenance", cluster.addresses[3], "on")
    wait_for("the settings", lambda: all(stored.settings(cluster).values()))
    return manifest | {"settings": stored.settings(cluster)}


def purge(cluster: Cluster) -> dict[str, Any]:
    """Leaves purge marks in a bucket of each mode, and a session that saw the purged values."""
    with stored.connect(cluster.profile) as client:
        session = client.session()
        names = [f"purged-{mode}" for mode in MODES]
        client.create_bucket(names[0], mode="lww", grace=10)
        client.create_bucket(names[1], mode="siblings", grace=10)
        client.create_bucket(names[2], mode="strong", grace=10)
        for name in names:
            session.bucket(name).put("live", b"live")
            session.bucket(name).put("deleted", b"old")
            session.bucket(name).put("expired", b"old", ttl=1)
            client.bucket(name).delete("deleted")
        token = session.to_bytes()
    wait_for("the purge", lambda: all(cluster.metric(n, PURGED) >= 2 * len(names) for n in NODES))
    return {"buckets": names, "session": token.hex()}


def quarantine(cluster: Cluster) -> int:
    """Leaves hints on nodes 1 and 2 for keys that node 3 has deleted and purged since."""
    cluster.cli("bucket", "create", "late", "--mode", "lww", "--replicas", 1, "--grace", "10s")
    cluster.stop(3)
    with stored.connect(cluster.profile) as client:
        late = client.bucket("late")
        candidates = [f"late-{n}" for n in range(24)]
        found = zip(candidates, late.multi_get(candidates, timeout=2), strict=True)
        keys = [key for key, entry in found if isinstance(entry, Exception)]
        assert keys, "node 3 is the replica of no key"
        for key in keys:
            late.put(key, b"late", level="available")
    # Purging waits for nodes that are down, so the hints must return from an older copy.
    cluster.stop(1, 2)
    holders = [cluster.config(node).with_name("data") for node in (1, 2)]
    for data in holders:
        shutil.copytree(data, data.with_name("copy"))
    copied = time.monotonic()
    cluster.start(*NODES)
    wait_for("hinted handoff", lambda: cluster.hints() == 0)
    with stored.connect(cluster.profile) as client:
        for key in keys:
            client.bucket("late").delete(key)
    wait_for("the purge", lambda: cluster.metric(3, PURGED) >= len(keys))
    cluster.stop(*NODES)
    rolled_back = time.monotonic() - copied
    for data in holders:
        shutil.rmtree(data)
        data.with_name("copy").rename(data)
    stored.accept_copies(cluster.root)
    # Node 3 detects the rollback unless the copies have run for longer than they were behind.
    cluster.start(1, 2)
    # A store counts its age in steps of a few seconds.
    time.sleep(1.5 * rolled_back + 10)
    cluster.start(3)
    wait_for(
        "the quarantine",
        lambda: sum(cluster.metric(node, "annulet_hints_aside") for node in NODES) == len(keys),
    )
    return len(keys)
