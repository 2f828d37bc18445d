"""The steps of `get_or_compute`."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextvars import ContextVar
from typing import Any

# The buckets and keys that the callers of this code are computing.
_computing: ContextVar[tuple[tuple[str, Any], ...]] = ContextVar("annulet_computing", default=())


def is_computing(bucket: str, key: Any) -> bool:
    """Whether a call for this key is recursive, and would wait for itself."""
    return (bucket, key) in _computing.get()


def steps(fill: Any, bucket: str, key: Any, compute: Callable[[], Any]) -> Generator[Any, Any, Any]:
    try:
        if entry := fill.hit() or (yield fill.value()):
            return entry
        outer = _computing.get()
        _computing.set((*outer, (bucket, key)))
        try:
            value = yield compute()
        finally:
            _computing.set(outer)
        return (yield fill.commit(value))
    finally:
        fill.leave()
