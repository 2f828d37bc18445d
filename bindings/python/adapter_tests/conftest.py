"""The cluster of these tests. See README.md."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from harness import NODES, Build, Cluster, lay_out

# The upstream tests that may skip themselves. README.md gives the reasons.
EXCLUDED = {
    "test_acquire_entry_custom_amount",
    "test_expiry_acquire_entry",
    "test_expiry_acquire_sliding_window_entry",
}


@pytest.fixture(scope="session", autouse=True)
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes with strong buckets `web` and `strong`, and lww `default`, `plain`, `cache`."""
    build, root = Build.current(), tmp_path_factory.mktemp("adapters") / "cluster"
    lay_out(build, root)
    with Cluster(build, root) as cluster, pytest.MonkeyPatch.context() as patch:
        cluster.start(*NODES)
        for name, mode in {"web": "strong", "strong": "strong", "plain": "lww"}.items():
            cluster.cli("bucket", "create", name, "--mode", mode)
        cluster.cli("bucket", "create", "cache", "--cache", "64MiB")
        patch.setenv("ANNULET_PROFILE", str(cluster.profile))
        yield cluster


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Iterator[None]:
    try:
        return (yield)
    except pytest.skip.Exception:
        assert item.originalname in EXCLUDED, "this test is not listed as excluded"
        raise
