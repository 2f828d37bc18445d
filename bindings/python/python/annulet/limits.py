"""Storages for the fixed-window strategy of `limits`, and so for Flask-Limiter and slowapi.

Importing this module registers the URL schemes `annulet://` and `async+annulet://`.
"""

from __future__ import annotations

import math
import re
import time
from typing import Any

from limits import aio, storage
from limits.errors import ConfigurationError

from . import Entry, Error
from ._floods import Counters
from ._store import Framework, Store, finish

__all__ = ["AnnuletStorage", "AsyncAnnuletStorage"]

_LIMITS = Framework("limits", ConfigurationError, "the storage option approximate=True")
# The key that a health check reads.
_PROBE = "check"
# A storage is not told the limit, but each key ends with it and its window.
_LIMIT = re.compile(r"/(\d+)/\d+/(?:second|minute|hour|day|month|year)$")


class AnnuletStorage(storage.Storage):
    """Counters in the bucket that `uri` names.

    `options` are `approximate` and the options of `annulet.connect`.
    """

    STORAGE_SCHEME = ["annulet"]  # noqa: RUF012 - the base class declares it

    def __init__(
        self,
        uri: str | None = None,
        wrap_exceptions: bool = False,
        key_prefix: str = "",
        **options: Any,
    ) -> None:
        super().__init__(uri, wrap_exceptions)
        self._store = Store(_LIMITS, uri, key_prefix, options, blocking=True)
        self._counters = Counters(self._store)

    @property
    def base_exceptions(self) -> type[Exception]:
        return Error

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return finish(self._counters.add(key, amount, _limit(key), expiry)).value

    def get(self, key: str) -> int:
        return _count(finish(self._store.get(key)))

    def get_expiry(self, key: str) -> float:
        return _expiry(finish(self._store.get(key)))

    def check(self) -> bool:
        return finish(_is_healthy(self._store))

    def reset(self) -> int:
        self._counters.forget()
        return finish(self._store.clear()) or 0

    def clear(self, key: str) -> None:
        self._counters.forget(key)
        finish(self._store.remove(key))


class AsyncAnnuletStorage(aio.storage.Storage):
    """`AnnuletStorage` for `limits.aio`."""

    STORAGE_SCHEME = ["async+annulet"]  # noqa: RUF012 - the base class declares it

    def __init__(
        self,
        uri: str | None = None,
        wrap_exceptions: bool = False,
        key_prefix: str = "",
        **options: Any,
    ) -> None:
        super().__init__(uri, wrap_exceptions)
        url = uri and uri.removeprefix("async+")
        self._store = Store(_LIMITS, url, key_prefix, options, blocking=False)
        self._counters = Counters(self._store)

    @property
    def base_exceptions(self) -> type[Exception]:
        return Error

    async def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return (await self._counters.add(key, amount, _limit(key), expiry)).value

    async def get(self, key: str) -> int:
        return _count(await self._store.get(key))

    async def get_expiry(self, key: str) -> float:
        return _expiry(await self._store.get(key))

    async def check(self) -> bool:
        return await _is_healthy(self._store)

    async def reset(self) -> int:
        self._counters.forget()
        return await self._store.clear() or 0

    async def clear(self, key: str) -> None:
        self._counters.forget(key)
        await self._store.remove(key)


def _limit(key: str) -> float:
    found = _LIMIT.search(key)
    return int(found[1]) if found else math.inf


def _count(entry: Entry | None) -> int:
    return 0 if entry is None else int(entry.value)


def _expiry(entry: Entry | None) -> float:
    return time.time() if entry is None or entry.expires_at is None else entry.expires_at


async def _is_healthy(store: Store) -> bool:
    try:
        await store.exists(_PROBE)
    except Error:
        return False
    return True
