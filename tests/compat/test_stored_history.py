"""Stored clusters with a particular past open whole. README.md says how each was written."""

from __future__ import annotations

import json
from contextlib import ExitStack, contextmanager

import pytest

import adapters
import stored
from harness import NODES, RELEASES, Cluster, wait_for

LEVEL = list(RELEASES.values())[-1].feature_level
# The limiters whose keys have changed since a fixture was written.
RESTARTED_COUNTS = {"85c7f93": ("express", "fastify")}


def having(name):
    """The fixture directories of this name, from every release that has one."""
    found = {version: stored.checked_in(version) / name for version in RELEASES}
    found = [pytest.param(path, id=f"{v}-{name}") for v, path in found.items() if path.exists()]
    assert found, name
    return found


@contextmanager
def unpacked(current, fixture, root):
    stored.unpack(fixture, root)
    with Cluster(current, root) as cluster:
        yield cluster


def check_samples(cluster, level=None):
    """Strong buckets take no level, so they are left out with one."""
    expected = {key.encode(): value.encode() for key, value in stored.SAMPLES.items()}
    with stored.connect(cluster.profile) as client:
        for mode in stored.MODES[: 2 if level else None]:
            entries = client.bucket(mode).scan_entries(prefix="sample-", level=level)
            assert {entry.key: entry.value for entry in entries} == expected, mode


@pytest.mark.parametrize(
    "fixture", [*having("peers"), *having("bootstrap"), *having("upgraded"), *having("edited-file")]
)
def test_a_cluster_of_any_origin_serves_with_a_node_down(current, fixture, tmp_path):
    with unpacked(current, fixture, tmp_path) as cluster:
        cluster.start(*NODES)

        # The nodes have new ports, which those without a cluster file must announce.
        def has_addresses():
            status = cluster.cli("cluster", "status", code=None) or {"members": []}
            return {one["address"] for one in status["members"]} == {*cluster.addresses.values()}

        wait_for("the new addresses", has_addresses)
        check_samples(cluster, "all")

        is_held = "feature_level_max" in (tmp_path / "cluster.toml").read_text()
        level = stored.MINIMUM_LEVEL if is_held else LEVEL

        def has_level():
            return cluster.cli("cluster", "status", code=None)["features"]["level"] >= level

        # The level rises only while every node is up.
        wait_for("the feature level to rise", has_level)
        cluster.kill(1)
        cluster.cli("bucket", "create", "new", "--cache", "1MiB")
        assert has_level()
        check_samples(cluster)


def test_a_rebalance_across_regions_from_below_level_4_finishes(current, tmp_path):
    with unpacked(current, stored.checked_in("0.3.0") / "rebalancing", tmp_path) as cluster:
        cluster.start(1, 2, 3, 4)
        assert cluster.cli("cluster", "status", code=None)["moves"]
        check_samples(cluster)
        cluster.start(5)
        wait_for("the removal", lambda: len(cluster.cli("cluster", "status")["members"]) == 4)
        cluster.kill(4)
        check_samples(cluster)
        cluster.kill(1, 2, 5)
        check_samples(cluster, "one")


def test_ranges_that_were_closed_in_the_future_are_writable(current, tmp_path):
    with unpacked(current, stored.checked_in("0.2.0") / "closed-in-future", tmp_path) as cluster:
        cluster.start(*NODES)
        check_samples(cluster)
        with stored.connect(cluster.profile) as one, stored.connect(cluster.profile) as other:
            for mode in stored.MODES:
                for key in ["key-0", "key-1", "sample-0", "sample-1"]:
                    for client, value in [(one, b"1"), (other, b"2"), (one, None), (other, b"3")]:
                        bucket = client.bucket(mode)
                        # Only siblings are read first: a read could tell the writer a timestamp.
                        seen = bucket.get(key) if mode == "siblings" else None
                        context = seen and seen.context
                        if value:
                            bucket.put(key, value, context=context)
                        else:
                            bucket.delete(key, context=context)
                        found = bucket.get(key)
                        assert (found and found.value) == value, (mode, key)

        def status():
            return current.run("cluster", "status", profile=cluster.profile).stdout

        wait_for("the status to report it", lambda: "closed in the future" in status())


def test_a_backup_by_0_5_0_restores_but_is_no_base(current, tmp_path):
    old = stored.checked_in("0.5.0") / "backups/full"
    with stored.one_node(current, tmp_path / "cluster") as cluster:
        cluster.cli("backup", "verify", old)
        cluster.cli("restore", old)
        check_samples(cluster)
        cluster.cli("backup", tmp_path / "refused", "--base", old, code=2)
    assert [one["state"] for one in cluster.cli("backup", "list", old.parent)["backups"]] == [
        "complete"
    ]


def check_views(port, views):
    """Each cookie of a session of 0.8.0 sees its own view, and no earlier one sees a change."""
    assert {cookie: adapters.visit(port, cookie)[1] for cookie in views} == views
    earlier, latest = views
    changed, _ = adapters.visit(port, latest, ("set", {"account": 1}))
    assert adapters.visit(port, changed)[1] == views[latest] | {"account": 1}
    assert "account" not in adapters.visit(port, earlier)[1]


@pytest.mark.long
@pytest.mark.parametrize("fixture", having("adapters"))
def test_sessions_cache_entries_and_counts_of_the_adapters_are_kept(current, fixture, tmp_path):
    manifest = json.loads((fixture / stored.MANIFEST).read_text())
    adapters.install_frameworks()
    with unpacked(current, fixture, tmp_path) as cluster, ExitStack() as stack:
        cluster.start(1)
        for framework, cookie in manifest["cookies"].items():
            port = adapters.start_site(stack, cluster, framework)
            assert adapters.visit(port, cookie)[1] == adapters.SESSION, framework
            changed, _ = adapters.visit(port, cookie, ("set", {"cart": []}))
            assert adapters.visit(port, changed)[1] == adapters.SESSION | {"cart": []}, framework
            adapters.visit(port, changed, ("logout", None))
            assert adapters.visit(port, cookie)[1] == {}, framework
            for views in manifest.get("views", {}).get(framework, []):
                check_views(port, views)
        found = adapters.use_caches_and_limits(cluster, "0")
    assert found["caches"] == manifest["caches"]
    restarted = RESTARTED_COUNTS.get(fixture.parent.name, ())
    kept = {name: 0 if name in restarted else count for name, count in manifest["limits"].items()}
    assert found["limits"] == {name: count + 1 for name, count in kept.items()}
