from __future__ import annotations

import functools
import subprocess

import pytest

from harness import ROOT, Build


@pytest.fixture(scope="session")
def current() -> Build:
    return Build.current()


@pytest.fixture(scope="session")
def tool():
    """A function that returns the path of a program, and installs the program if necessary."""

    @functools.cache
    def find(program: str) -> str:
        return subprocess.check_output([ROOT / "scripts/tool.sh", program], text=True).strip()

    return find
