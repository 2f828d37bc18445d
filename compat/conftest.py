from __future__ import annotations

import pytest

from harness import Build


@pytest.fixture(scope="session")
def current() -> Build:
    return Build.current()


@pytest.fixture(scope="session")
def released() -> Build:
    """Only tests marked `long` may use this: the first use builds the release."""
    return Build.released()
