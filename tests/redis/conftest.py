from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import Cluster
from servers import Server, create_bucket, run_cluster, run_gateway, run_valkey


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes that all tests share. A test that stops a node uses `own_cluster`."""
    with run_cluster(tmp_path_factory.mktemp("shared")) as started:
        yield started


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Cluster]:
    with run_cluster(tmp_path) as started:
        yield started


@pytest.fixture
def bucket(cluster: Cluster) -> str:
    """The name of an empty strong bucket."""
    return create_bucket(cluster)


@pytest.fixture
def gateway(cluster: Cluster, bucket: str) -> Iterator[Server]:
    """A gateway that serves `bucket` as database 0."""
    with run_gateway(cluster, "--db", f"0={bucket}") as started:
        yield started


@pytest.fixture
def second(cluster: Cluster, bucket: str) -> Iterator[Server]:
    """Another gateway for the same bucket."""
    with run_gateway(cluster, "--db", f"0={bucket}") as started:
        yield started


@pytest.fixture
def valkey(tmp_path: Path) -> Iterator[Server]:
    with run_valkey(tmp_path) as started:
        yield started


@pytest.fixture(params=["valkey", "gateway"])
def server(request: pytest.FixtureRequest) -> Server:
    """Runs a test against Valkey too, which shows that the test expects standard behaviour."""
    started: Server = request.getfixturevalue(request.param)
    return started
