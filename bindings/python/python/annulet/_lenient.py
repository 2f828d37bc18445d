"""A store that treats the errors of an outage as cache misses."""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from . import Entry, Error, Overloaded, Timeout, Unavailable
from ._store import NearCache, Store

_T = TypeVar("_T")

LOG = logging.getLogger("annulet")

# Other errors, such as a missing bucket, do not go away without a change to the application.
_OUTAGE = (Overloaded, Timeout, Unavailable)
# The shortest time between two warnings with one text, in seconds.
_WARNING_INTERVAL = 10
# By text: the time from which the next error is a warning.
_next_warning: dict[str, float] = {}


def log_outage(text: str, error: Error) -> None:
    """Logs a warning, or a debug record if the same text was a warning recently."""
    now, level = time.monotonic(), logging.DEBUG
    if now >= _next_warning.get(text, now):
        _next_warning[text], level = now + _WARNING_INTERVAL, logging.WARNING
    # Without the error's message, which could contain a key.
    LOG.log(level, "%s: %s", text, error.kind)


def lenient_if(ignore: bool, option: str, store: Store, is_session: Callable[[str], bool]) -> Store:
    """Applies `ignore`, the value of the adapter's `option`, to all keys except sessions."""
    if not isinstance(ignore, bool):
        raise TypeError(f"{option} must be True or False")
    return _LenientStore(store, is_session) if ignore else store


class _LenientStore(Store):
    def __init__(self, store: Store, is_session: Callable[[str], bool]) -> None:
        vars(self).update(vars(store))
        self._is_session = is_session

    async def get(self, key: str, near: NearCache | None = None) -> Entry | None:
        return await self._attempt(key, super().get(key, near), None)

    async def exists(self, key: str) -> bool:
        return await self._attempt(key, super().exists(key), False)

    async def set(self, key: str, value: bytes, ttl: float) -> bool:
        return await self._attempt(key, super().set(key, value, ttl), False)

    async def add(self, key: str, value: bytes, ttl: float) -> bool:
        return await self._attempt(key, super().add(key, value, ttl), False)

    async def touch(self, key: str, ttl: float) -> bool:
        return await self._attempt(key, super().touch(key, ttl), False)

    async def remove(self, key: str) -> bool:
        return await self._attempt(key, super().remove(key), False)

    async def increment(self, key: str, by: int, ttl: float | None) -> Any:
        # Not the `KeyError` of a miss, which callers answer by resetting the counter.
        return await self._attempt(key, super().increment(key, by, ttl), None)

    async def clear(self, keep: str | None = None) -> int | None:
        return await self._attempt("", super().clear(keep), None)

    async def _each(self, call: Callable[..., Any], items: list[Any], **options: Any) -> list[Any]:
        each = call(items, raise_on_error=False, **options)
        results: list[Any] = await self._attempt("", each, [None] * len(items))
        for index, result in enumerate(results):
            if isinstance(result, Error):
                if not isinstance(result, _OUTAGE):
                    raise result
                self._log(result)
                results[index] = None
        return results

    async def _attempt(self, key: str, operation: Awaitable[_T], miss: _T) -> _T:
        try:
            return await operation
        except _OUTAGE as error:
            # A framework's own session store may use this cache. An ignored read would log the
            # user out, and an ignored delete would leave the user logged in.
            if self._is_session(key):
                raise
            self._log(error)
            return miss

    def _log(self, error: Error) -> None:
        log_outage(f"ignoring a failed cache call in bucket `{self._bucket().name}`", error)
