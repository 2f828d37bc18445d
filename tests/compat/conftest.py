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


@pytest.fixture(scope="session")
def first_release() -> Build:
    """For long tests of what only 0.1.0 lacks, such as feature level 2."""
    return Build.released("0.1.0")
