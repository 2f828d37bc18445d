"""A watch works against nodes of 0.2.0, which send no change notices."""

from __future__ import annotations

from base64 import b64encode
from pathlib import Path

import pytest

from harness import NODES, Build, Cluster, await_output, lay_out, running

pytestmark = pytest.mark.long


def test_a_watch_polls_released_nodes(current: Build, tmp_path: Path) -> None:
    released = Build.released("0.2.0")
    lay_out(released, tmp_path / "cluster", partitions=8)
    with Cluster(released, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        for mode in ["lww", "siblings", "strong"]:
            cluster.cli("bucket", "create", mode, "--mode", mode)
            cluster.cli("put", "k", "first", "--bucket", mode)
            command, log = (
                current.command("--json", "watch", "k", "--bucket", mode),
                tmp_path / mode,
            )
            with running(command, log, current.env(cluster.profile)) as watch:
                await_output(watch, log, b64encode(b"first").decode())
                cluster.cli("delete", "k", "--bucket", mode)
                await_output(watch, log, '"absent"')
                cluster.cli("put", "k", "second", "--bucket", mode)
                events = await_output(watch, log, b64encode(b"second").decode())
            assert [event["state"] for event in events] == ["value", "absent", "value"]
