"""Many processes write one strong key, also beside released clients and on released nodes."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from harness import NODES, Cluster, lay_out
from stored import connect

pytestmark = pytest.mark.long


@contextmanager
def started(build, root):
    lay_out(build, root / "cluster", partitions=8)
    with Cluster(build, root / "cluster") as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "strong", "--mode", "strong")
        yield cluster


def flood(build, cluster, call, processes, calls):
    # The timeouts are generous, so that the speed of the machine does not decide the result.
    args = cluster.profile, call, processes, calls, 20
    return json.loads(build.script("hot_key_workload.py", *args, timeout=600))


def errors(results):
    return [result for result in results if isinstance(result, str)]


def total(cluster, call):
    with connect(cluster.profile) as client:
        return int(client.bucket("strong").get(call).value)


@pytest.mark.parametrize("down", [(), (1,), (2,), (3,)])
def test_no_call_starves_on_a_hot_key(current, tmp_path, down):
    with started(current, tmp_path) as cluster:
        cluster.kill(*down)
        results = flood(current, cluster, "increment", 128, 20)
        failed = errors(results)
        # A process that is descheduled after a preemption can miss its outcome.
        assert len(failed) <= 2, failed
        assert all(error.startswith("unknown") and "later writes" in error for error in failed)
        counts = [result for result in results if isinstance(result, int)]
        last = total(cluster, "increment")
        assert len(set(counts)) == len(counts) <= last <= 128 * 20
        assert set(counts) <= set(range(1, last + 1))
        assert errors(flood(current, cluster, "update", 20, 50)) == []
        assert total(cluster, "update") == 20 * 50


@pytest.mark.parametrize("old_nodes", [False, True])
def test_released_and_new_clients_both_make_progress(current, released, tmp_path, old_nodes):
    builds = [released, current]
    servers = released if old_nodes else current
    with started(servers, tmp_path) as cluster, ThreadPoolExecutor() as pool:
        for call in ["increment", "update"]:
            floods = [pool.submit(flood, build, cluster, call, 4, 200) for build in builds]
            failed = errors(floods[0].result() + floods[1].result())
            # A process that is descheduled after a preemption can miss its outcome.
            assert len(failed) <= 8, failed
            assert all(error.startswith("unknown") for error in failed), failed
            assert 1_600 - len(failed) <= total(cluster, call) <= 1_600
