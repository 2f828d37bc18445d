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
