"""Key groups beside clients and nodes of 0.7.0, which has none."""

from __future__ import annotations

import pytest

from harness import NODES, Build, Cluster, lay_out, wait_for

pytestmark = pytest.mark.long

MODES = ("lww", "siblings", "strong")
# With five nodes, a client that hashes whole keys sends most of these to wrong replicas.
KEYS = [f"ada/{number:02}" for number in range(12)]
CREATE = ["bucket", "create", "chats", "--mode", "lww", "--group-by", "/"]


@pytest.fixture(scope="module")
def old():
    return Build.released("0.7.0")


@pytest.fixture
def cluster(current, tmp_path):
    """Five nodes, with a grouped bucket of each mode."""
    lay_out(current, tmp_path / "cluster", nodes=5, partitions=16)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*cluster.addresses)
        cluster.await_feature_level(current)
        for mode in MODES:
            cluster.cli("bucket", "create", mode, "--mode", mode, "--group-by", "/")
            level = [] if mode == "strong" else ["--level", "all"]
            pairs = [f"{key}=new" for key in KEYS]
            current.run("mput", "--bucket", mode, *level, *pairs, profile=cluster.profile)
        yield cluster


def check_refused(old, cluster, *command):
    done = old.run(*command, profile=cluster.profile, code=None)
    # Exit code 1 would claim that the key does not exist.
    assert done.returncode > 1, (command, done)
    assert "key groups" in done.stdout + done.stderr, (command, done)


def scanned(cluster, bucket, *flags):
    done = cluster.build.run("scan", "--bucket", bucket, *flags, profile=cluster.profile)
    return done.stdout.splitlines()


def test_an_old_client_gets_an_error_for_a_grouped_bucket_and_uses_others(old, cluster, tmp_path):
    for mode in MODES:
        level = [] if mode == "strong" else ["--level", "available"]
        for key in KEYS:
            check_refused(old, cluster, "get", key, "--bucket", mode)
            check_refused(old, cluster, "put", key, "old", "--bucket", mode, *level)
        check_refused(old, cluster, "delete", KEYS[0], "--bucket", mode)
        check_refused(old, cluster, "scan", "--bucket", mode)
        check_refused(old, cluster, "scan", "--bucket", mode, "--prefix", "ada/")
        assert scanned(cluster, mode) == [f"{key}\tnew" for key in KEYS]

    def run(*command):
        return old.run(*command, profile=cluster.profile).stdout

    run("put", "ada/plain", "v")
    assert run("get", "ada/plain") == "v"
    assert run("scan") == "ada/plain\tv\n"
    check_refused(old, cluster, "backup", tmp_path / "whole")
    run("backup", tmp_path / "plain", "--bucket", "default")
    cluster.cli("backup", "verify", tmp_path / "plain")


def test_a_fallback_node_keeps_no_hint_of_an_old_client(old, cluster):
    cluster.kill(*NODES)
    for key in KEYS:
        put = ["put", key, "old", "--bucket", "lww", "--level", "available", "--timeout", "2s"]
        assert old.run(*put, profile=cluster.profile, code=None).returncode > 1, key
    assert cluster.hints() == 0


def test_the_view_cache_of_an_old_client_does_not_mislead_a_new_one(old, cluster):
    cache = cluster.root / "view.cache"
    cache.unlink(missing_ok=True)

    def saved():
        # A command can exit before it has written the file.
        old.run("scan", profile=cluster.profile)
        return cache.exists() and cache.read_bytes()

    stale = wait_for("the view cache", saved)
    assert b"siblings" in stale
    assert b"separator" not in stale
    for key in KEYS:
        cache.write_bytes(stale)
        got = cluster.build.run("get", key, "--bucket", "lww", profile=cluster.profile)
        assert got.stdout == "new"
    cache.write_bytes(stale)
    assert scanned(cluster, "lww", "--keys", "--prefix", "ada/", "--reverse") == KEYS[::-1]


def test_a_mixed_cluster_refuses_groups_and_names_its_old_nodes(current, old, tmp_path):
    lay_out(old, tmp_path / "cluster", partitions=8)
    with Cluster(old, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        cluster.await_feature_level(old)
        for node in NODES:
            refusal = current.run(*CREATE, profile=cluster.profile, code=2).stderr
            assert "feature level 6" in refusal
            # Until one node is upgraded, none is behind another.
            if node > 1:
                named = [one for one in NODES if f"{cluster.addresses[one]} " in refusal]
                assert named == [one for one in NODES if one >= node], refusal
            cluster.cli("bucket", "show", "chats", code=1)
            cluster.stop(node)
            cluster.start(node, build=current)
        assert cluster.await_feature_level(current) >= 6
        current.run(*CREATE, profile=cluster.profile)
