"""The order of writes in the default bucket, also with released clients and on released nodes."""

import json
import signal
import subprocess
import sys

import pytest

from clocks import Clock, compile_shim
from harness import COMPAT
from stored import connect
from test_access import issue
from test_hot_keys import started

pytestmark = pytest.mark.long


def late(build, cluster, reaction, held, reader=None):
    addresses = [cluster.addresses[node] for node in held]
    args = cluster.profile, reader or cluster.profile, reaction, *addresses
    return set(json.loads(build.script("order_workload.py", "late", *args)))


@pytest.mark.parametrize("down", [(), (3,)])
@pytest.mark.parametrize("is_read_only", [False, True])
def test_a_late_put_does_not_undo_what_its_reader_wrote(current, tmp_path, down, is_read_only):
    with started(current, tmp_path) as cluster:
        reader = issue(current, cluster, "reader", "--read", "default") if is_read_only else None
        cluster.kill(*down)
        held = {2, 3} - set(down)
        assert late(current, cluster, "delete", held, reader) == {None}
        with connect(cluster.profile) as client:
            client.bucket("default").delete_prefix("key-")
        assert late(current, cluster, "put", held, reader) == {"second"}


@pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD")
@pytest.mark.parametrize(("call", "others"), [("delete", 0), ("put", 9_999)])
def test_a_put_wins_over_a_finished_write_from_a_faster_clock(current, tmp_path, call, others):
    clock = Clock(tmp_path / "clock")
    clock.set(0.02)
    ahead = clock.attach(current, compile_shim(tmp_path))
    entries = {f"other-{number}": "" for number in range(others)}
    with started(current, tmp_path) as cluster, connect(cluster.profile) as client:
        cluster.kill(3)
        bucket = client.bucket("default")
        command = [sys.executable, COMPAT / "order_workload.py", "follow", cluster.profile, call]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, env=ahead.env(), **pipes) as earlier:
            for key in (f"key-{number}" for number in range(5 if others else 100)):
                batch = {key: "later"} | entries
                print(key, file=earlier.stdin, flush=True)
                assert json.loads(earlier.stdout.readline()) == key
                bucket.multi_put(batch)
                assert bucket.get(key).text() == "later"


@pytest.mark.parametrize("fault", [None, signal.SIGKILL, signal.SIGSTOP])
def test_no_call_fails_on_a_hot_key(current, tmp_path, fault):
    with started(current, tmp_path) as cluster:
        if fault:
            cluster.send_signal(fault, 3)
        assert json.loads(current.script("order_workload.py", "hot", cluster.profile)) == 6_400


@pytest.mark.parametrize("old_nodes", [False, True])
def test_mixed_versions_keep_the_guarantees_of_the_release(current, released, tmp_path, old_nodes):
    client, server = (current, released) if old_nodes else (released, current)
    with started(server, tmp_path) as cluster:
        assert late(client, cluster, "delete", (2, 3)) == {None}
        assert json.loads(client.script("order_workload.py", "hot", cluster.profile)) == 6_400
