from __future__ import annotations

import pytest

from harness import RELEASES, Build


@pytest.fixture(scope="session")
def current() -> Build:
    return Build.current()


@pytest.fixture(scope="session")
def released() -> Build:
    """The previous release. Only tests marked `long` may use a release: the first use builds it."""
    return Build.released(list(RELEASES)[-1])


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Marks the first tier: the stored data of each disk format's first release, and the latest."""
    versions = {"0.1.0", "0.2.0", list(RELEASES)[-1]}
    for item in items:
        if item.path.name == "test_stored_data.py" and item.callspec.params["fixture"] in versions:
            item.add_marker("first")
