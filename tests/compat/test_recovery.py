"""Membership can be changed soon after a forced recovery."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from harness import NODES, Build, Cluster, lay_out, wait_for

pytestmark = pytest.mark.long

# For all changes together, from the end of the recovery. Until then, `Unavailable` is retried.
DEADLINE_S = 30


def test_membership_changes_succeed_after_a_forced_recovery(current: Build, tmp_path: Path) -> None:
    lay_out(current, tmp_path / "cluster", nodes=4, partitions=8)
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*NODES, 4)
        first, second, third, fourth = cluster.addresses.values()
        cluster.cli("bucket", "create", "single", "--mode", "lww", "--replicas", 1)
        cluster.kill(4)
        cluster.cli("node", "leave", fourth)
        wait_for("a blocked rebalance", lambda: cluster.cli("cluster", "status")["held_up"])
        cluster.kill(2, 3)
        assert cluster.cli("cluster", "recover", "--yes")["result"] == "done"

        deadline = time.monotonic() + DEADLINE_S
        for change in [
            ["cluster", "recover", "--yes", "--accept-loss", fourth],
            ["node", "capacity", first, 2],
            ["cluster", "apply", "--capacity", f"{second}=3"],
            ["cluster", "set", "--list-length", 4],
            ["node", "replace", third, second, "--yes"],
        ]:
            while True:
                done = current.run("--json", *change, profile=cluster.profile, code=None)
                assert time.monotonic() < deadline, (change, done.stderr)
                if done.returncode == 0:
                    break
                print(change, done.stderr)
                error = json.loads(done.stderr.splitlines()[-1])["error"]
                assert error["kind"] == "Unavailable", (change, error)

        members = {m["address"]: m for m in cluster.cli("cluster", "status")["members"]}
        assert members[first]["capacity"] == 2
        assert members[third]["membership"] == "leaving"
