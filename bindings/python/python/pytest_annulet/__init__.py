"""Fixtures that give pytest tests an ephemeral Annulet cluster.

pytest loads this plugin in every project that has the package installed. It is therefore outside
`annulet`, whose import loads the native module, and only its fixtures import that package.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, cast

import pytest

if TYPE_CHECKING:
    from pathlib import Path

    from annulet import Bucket as AsyncBucket
    from annulet.sync import Bucket, Client
    from annulet.testing import LocalCluster


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("annulet_nodes", "number of nodes in the Annulet test cluster", default="3")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "annulet_bucket(**options): create_bucket options for the annulet_bucket fixture"
    )


@pytest.fixture(scope="session")
def annulet_cluster(pytestconfig: pytest.Config) -> Iterator[LocalCluster]:
    """An Annulet cluster that all tests of the session share."""
    from annulet.testing import StartError, local_cluster

    nodes = str(pytestconfig.getini("annulet_nodes"))
    if not nodes.isdecimal():
        pytest.fail(f"annulet_nodes must be a whole number, not {nodes!r}", pytrace=False)
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(local_cluster(nodes=int(nodes)))
        except (StartError, ValueError) as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None
        yield cluster


@pytest.fixture
def annulet_profile(annulet_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The cluster's profile, which ANNULET_PROFILE names during the test."""
    for name in ("URL", "SEEDS", "CA", "CERT", "KEY"):
        monkeypatch.delenv(f"ANNULET_{name}", raising=False)
    monkeypatch.setenv("ANNULET_PROFILE", str(annulet_cluster.profile))
    return annulet_cluster.profile


@pytest.fixture
def annulet_client(annulet_cluster: LocalCluster) -> Iterator[Client]:
    """A connected blocking client with the admin role, which is closed after the test."""
    with annulet_cluster.connect() as client:
        yield client


@pytest.fixture
def annulet_bucket(
    annulet_cluster: LocalCluster, request: pytest.FixtureRequest
) -> Iterator[Bucket]:
    """An empty bucket, which is deleted after the test. The annulet_bucket marker sets options."""
    marker = request.node.get_closest_marker("annulet_bucket")
    if marker and marker.args:
        pytest.fail('annulet_bucket takes keyword arguments, as in mode="strong"', pytrace=False)
    with annulet_cluster.bucket(**(marker.kwargs if marker else {})) as bucket:
        yield bucket


@pytest.fixture
def annulet_async_bucket(annulet_bucket: Bucket) -> AsyncBucket:
    """The bucket of annulet_bucket, with calls to await on any asyncio event loop."""
    import annulet

    return annulet.Bucket(cast(Any, annulet_bucket)._native, annulet_bucket.name)
