"""Key groups and their session tokens, between this build and the previous release."""

from __future__ import annotations

import pytest

from harness import Cluster, lay_out

pytestmark = pytest.mark.long

# With five nodes, a client that hashed whole keys would send most of these to wrong replicas.
KEYS = [f"ada/{number:02}" for number in range(12)]


@pytest.mark.parametrize("old_nodes", [False, True])
def test_both_versions_share_groups_and_sessions(current, released, tmp_path, old_nodes):
    server = released if old_nodes else current
    lay_out(server, tmp_path / "cluster", nodes=5, partitions=16)
    with Cluster(server, tmp_path / "cluster") as cluster:
        cluster.start(*cluster.addresses)
        cluster.await_feature_level(server)
        for mode in ("lww", "siblings", "strong"):
            cluster.cli("bucket", "create", mode, "--mode", mode, "--group-by", "/")
            level = [] if mode == "strong" else ["--level", "one"]

            def run(build, *command, mode=mode):
                done = build.run(*command, "--bucket", mode, profile=cluster.profile)
                return done.stdout.splitlines()

            session = ["--session", tmp_path / mode]
            for number, key in enumerate(KEYS):
                run((current, released)[number % 2], "put", key, "v", *level, *session)
            for build in (released, current):
                assert run(build, "scan", "--keys", "--prefix", "ada/", *session) == KEYS
            run(current, "delete-group", "ada")
            assert run(released, "scan", "--keys") == []
