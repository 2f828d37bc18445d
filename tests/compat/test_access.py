"""Scoped certificates and revocation, with the release's clients."""

from __future__ import annotations

import pytest

from harness import NODES, Cluster, lay_out, wait_for

pytestmark = pytest.mark.long


def issue(current, cluster, name, *scope):
    """Issues a client certificate, and returns its profile."""
    certs = cluster.profile.parent / "certs"
    seed = cluster.addresses[NODES[0]]
    current.run("cert", "client", name, "--dir", certs, "--seed", seed, *scope)
    return certs / f"{name}.toml"


def test_an_old_client_obeys_its_scope_and_works_after_a_revocation(current, released, tmp_path):
    lay_out(current, tmp_path / "cluster", partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        writer = issue(current, cluster, "writer", "--write", "default")
        reader = issue(current, cluster, "reader", "--read", "default")
        released.run("put", "k", "v", "--level", "all", profile=writer)
        assert released.run("get", "k", profile=reader).stdout == "v"
        assert "only reading" in released.run("put", "k", "w", profile=reader, code=3).stderr
        current.run("cert", "revoke", reader.with_suffix(".pem"), profile=cluster.profile)
        wait_for(
            "the refusal",
            lambda: "revoked" in released.run("get", "k", profile=reader, code=None).stderr,
        )
        assert released.run("get", "k", profile=writer).stdout == "v"
