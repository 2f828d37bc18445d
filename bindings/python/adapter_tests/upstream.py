"""The source packages that scripts/python-adapters.sh has unpacked."""

from __future__ import annotations

import importlib.util
import os
import sys
from pathlib import Path
from types import ModuleType
from unittest.mock import patch

# The timeouts are generous because the machine may be busy.
STRONG = "annulet:///web?timeout_ms=30000"
LWW = "annulet:///default?timeout_ms=30000"


def directory(package: str) -> Path:
    """The tests of a package."""
    found = Path(os.environ["UPSTREAM_SOURCES"]).glob("*/tests")
    (tests,) = (path for path in found if path.parent.name.lower().startswith(f"{package}-"))
    return tests


def load(package: str, file: str, imports: dict[str, ModuleType] | None = None) -> ModuleType:
    """Loads one test file. `imports` are the other test files that it imports, by module name."""
    spec = importlib.util.spec_from_file_location(f"upstream_{package}", directory(package) / file)
    assert spec and spec.loader
    module = importlib.util.module_from_spec(spec)
    with patch.dict(sys.modules, imports or {}):
        spec.loader.exec_module(module)
        loaded = {name: one for name, one in sys.modules.items() if name not in (imports or {})}
    # Only `imports` are temporary.
    sys.modules.update(loaded)
    return module
