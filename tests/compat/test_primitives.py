"""Calls that the client of 0.1.0 lacks work against the servers of 0.1.0."""

from __future__ import annotations

import pytest

import stored
from harness import NODES, Cluster, lay_out
from workload import MODES

pytestmark = pytest.mark.long


def test_new_calls_on_servers_that_ignore_the_prefix(first_release, tmp_path):
    lay_out(first_release, tmp_path / "cluster", partitions=8)
    with Cluster(first_release, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        for mode in MODES:
            cluster.cli("bucket", "create", mode, "--mode", mode)
        doomed, kept = ([f"{prefix}:{n}".encode() for n in range(50)] for prefix in "ab")
        with stored.connect(cluster.profile) as client:
            for mode in MODES:
                bucket = client.bucket(mode)
                bucket.multi_put(dict.fromkeys(doomed + kept, b"v"))
                assert sorted(bucket.scan(prefix="a:", page_entries=7)) == sorted(doomed)
                assert bucket.delete_prefix("a:") == len(doomed)
                assert sorted(bucket.scan()) == sorted(kept)
            strong = client.bucket("strong")
            assert [strong.increment("n", 2) for _ in range(3)] == [2, 4, 6]
            assert [strong.remove("n") for _ in range(2)] == [True, False]
            with strong.lock("job", 10) as first:
                assert strong.exists("job")
            with strong.lock("job", 10) as second:
                assert second.token > first.token
