"""A cachelib cache. `annulet.flask_caching` and `annulet.flask_session` build on it.

cache = AnnuletCache("annulet:///cache")
"""

from __future__ import annotations

import math
import sys
from collections.abc import Mapping
from datetime import timedelta
from inspect import isawaitable
from typing import Any

from cachelib import BaseCache
from cachelib.serializers import BaseSerializer, RedisSerializer

from . import Entry
from ._lenient import lenient_if
from ._store import Framework, NearCache, Store, finish

__all__ = ["AnnuletCache"]

_CACHELIB = Framework("cachelib", RuntimeError, "approximate=True")


class AnnuletCache(BaseCache):
    """A cache in the bucket that `url` names.

    With `ignore_exceptions`, a call that fails in an outage is logged and treated as a miss.
    `near_cache` holds the arguments of `Bucket.cached`, and makes `get` and `get_many` use it.
    `options` are `approximate` and the options of `annulet.connect`.
    """

    # It stores integers as decimal text, which `inc` and `dec` need, and pickles other values.
    serializer: BaseSerializer = RedisSerializer()

    def __init__(
        self,
        url: str | None = None,
        default_timeout: int | timedelta = 300,
        key_prefix: str | None = None,
        ignore_delete_many_errors: bool = True,
        *,
        ignore_exceptions: bool = False,
        near_cache: Mapping[str, float] | None = None,
        **options: Any,
    ) -> None:
        if key_prefix is None and sys._getframe(1).f_globals.get("__name__") == "flask_caching":
            raise RuntimeError(
                "Flask-Caching does not pass CACHE_KEY_PREFIX to annulet.cachelib, so applications "
                "in one bucket would share their entries: set CACHE_TYPE to "
                "annulet.flask_caching.AnnuletCache, or put `key_prefix` in CACHE_OPTIONS"
            )
        # Not `super()`: before 2.5, Flask-Caching's base class takes other arguments.
        BaseCache.__init__(self, default_timeout, ignore_delete_many_errors)
        self._near_cache = NearCache.parse(near_cache)
        self._strict = Store(_CACHELIB, url, key_prefix or "", options, blocking=True)
        self._store = lenient_if(ignore_exceptions, "ignore_exceptions", self._strict, _is_session)

    def get(self, key: str) -> Any:
        return self._loads(finish(self._store.get(_text(key), self._near(key))))

    def get_many(self, *keys: str) -> list[Any]:
        entries = finish(self._store.get_many(map(_text, keys), self._near(*keys)))
        return [self._loads(entry) for entry in entries]

    def has(self, key: str) -> bool:
        return finish(self._store.exists(_text(key)))

    def set(self, key: str, value: Any, timeout: int | timedelta | None = None) -> bool:
        data = self.serializer.dumps(value)
        return data is not None and finish(self._store.set(_text(key), data, self._ttl(timeout)))

    def add(self, key: str, value: Any, timeout: int | timedelta | None = None) -> bool:
        data = self.serializer.dumps(value)
        return data is not None and finish(self._store.add(_text(key), data, self._ttl(timeout)))

    def set_many(
        self, mapping: dict[str, Any], timeout: int | timedelta | None = None
    ) -> list[Any]:
        dumped = {key: self.serializer.dumps(value) for key, value in mapping.items()}
        values = {_text(key): data for key, data in dumped.items() if data is not None}
        stored = finish(self._store.set_many(values, self._ttl(timeout)))
        return [key for key in mapping if stored.get(_text(key))]

    def delete(self, key: str) -> bool:
        return finish(self._store.remove(_text(key)))

    def delete_many(self, *keys: str) -> list[Any]:
        deleted = finish(self._store.delete_many([_text(key) for key in keys]))
        return [key for key in keys if deleted[_text(key)]]

    def clear(self) -> bool:
        """Deletes the entries with this cache's `key_prefix`."""
        return finish(self._store.clear()) is not None

    def inc(self, key: str, delta: int = 1) -> int:
        """A new counter gets the default timeout, and an existing one keeps its expiry time."""
        return finish(self._store.increment(_text(key), delta, self._ttl(None)))

    def dec(self, key: str, delta: int = 1) -> int:
        return self.inc(key, -delta)

    def _near(self, *keys: str) -> NearCache | None:
        near = self._near_cache
        return None if near is None or any(map(_is_session, map(_text, keys))) else near

    def _loads(self, entry: Entry | None) -> Any:
        return None if entry is None else self.serializer.loads(entry.value)

    def _ttl(self, timeout: int | timedelta | None) -> float:
        return self._normalize_timeout(timeout) or math.inf


def _text(key: object) -> str:
    """Flask-Caching passes on whatever an application's key function returns."""
    kind: Any = type(key)
    # Such an object's text is its address, which a later object can have too.
    has_no_text = kind.__str__ is object.__str__ and kind.__repr__ is object.__repr__
    if kind is not str and (has_no_text or isawaitable(key)):
        raise TypeError(
            f"a cache key must be text, not {kind.__name__}: pass a string, and do not make a key "
            "function async"
        )
    return str(key)


def _is_session(key: str) -> bool:
    # Flask-Session's default `SESSION_KEY_PREFIX`.
    return key.startswith("session:")
