"""How the blocking client waits for an operation."""

from __future__ import annotations

from sys import modules
from typing import Any


def wait(operation: Any) -> Any:
    """Blocks the thread, or only the greenlet if gevent has patched the `socket` module."""
    # Checked on every call, because Gunicorn patches after it has preloaded the application.
    monkey = modules.get("gevent.monkey")
    if monkey is None or not _has_patched(monkey):
        return operation.wait()
    from . import _gevent

    return _gevent.wait(operation)


def _has_patched(monkey: Any) -> bool:
    # Another thread may still be importing the module.
    return hasattr(monkey, "is_module_patched") and monkey.is_module_patched("socket")
