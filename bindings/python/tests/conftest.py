"""Tests run against the clusters that `annulet-fixture` starts: `make test-python`."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest


@pytest.fixture(scope="session")
def testbed() -> dict[str, Any]:
    """The fixture's description: server PIDs, profile paths and the conformance cases."""
    found: dict[str, Any] = json.loads(Path(os.environ["ANNULET_TESTBED"]).read_text())
    return found


@pytest.fixture(scope="session")
def profile(testbed: dict[str, Any]) -> str:
    """The profile of the cluster of three servers."""
    main: str = testbed["profiles"]["main"]
    return main
