"""A Django cache backend. `annulet.django_sessions` stores sessions in it.

    CACHES = {"default": {"BACKEND": "annulet.django.AnnuletCache", "LOCATION": "annulet:///cache"}}

`OPTIONS` takes `IGNORE_EXCEPTIONS`, `approximate`, `near_cache` and the options of
`annulet.connect`.
"""

from __future__ import annotations

import math
import pickle
from collections.abc import Callable, Iterable, Mapping
from importlib import import_module
from typing import Any, TypeVar

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation

from . import Entry
from ._lenient import lenient_if
from ._store import Framework, NearCache, Store, finish

__all__ = ["AnnuletCache"]

_T = TypeVar("_T")

_DJANGO = Framework("django", ImproperlyConfigured, '"OPTIONS": {"approximate": True}')
# Options of Django's own backends. In Annulet, the size limit is a setting of the bucket.
_IGNORED_OPTIONS = ("MAX_ENTRIES", "CULL_FREQUENCY")
# Part of every key of the session engines `cache`, `cached_db` and `annulet.django_sessions`.
_SESSION_MARKER = "django.contrib.sessions.cache"
_MISSING = object()


class AnnuletCache(BaseCache):
    """A cache in the bucket that `LOCATION` names."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        given = params.get("OPTIONS", {})
        options = {name: given[name] for name in given if name not in _IGNORED_OPTIONS}
        ignore = options.pop("IGNORE_EXCEPTIONS", False)
        self._near_cache = NearCache.parse(options.pop("near_cache", None))
        prefix = str(self.key_prefix)
        # Django's default key function returns `PREFIX:VERSION:KEY`.
        start = "" if params.get("KEY_FUNCTION") else f"{prefix}:{self.version}:"
        self._strict_sync, self._strict_async = (
            Store(_DJANGO, location, prefix, options, blocking=blocking).with_key_start(start)
            for blocking in (True, False)
        )
        self._sync = lenient_if(ignore, "IGNORE_EXCEPTIONS", self._strict_sync, _is_session)
        self._async = lenient_if(ignore, "IGNORE_EXCEPTIONS", self._strict_async, _is_session)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        entry = finish(self._sync.get(self.make_and_validate_key(key, version), self._near(key)))
        return default if entry is None else _loads(entry)

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        entry = await self._async.get(self.make_and_validate_key(key, version), self._near(key))
        return default if entry is None else await _from_async(_loads, entry)

    def set(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> None:
        key = self.make_and_validate_key(key, version)
        finish(self._sync.set(key, _dumps(value), self._ttl(timeout)))

    async def aset(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> None:
        key = self.make_and_validate_key(key, version)
        await self._async.set(key, await _from_async(_dumps, value), self._ttl(timeout))

    def add(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        key = self.make_and_validate_key(key, version)
        return finish(self._sync.add(key, _dumps(value), self._ttl(timeout)))

    async def aadd(
        self,
        key: Any,
        value: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> bool:
        key = self.make_and_validate_key(key, version)
        return await self._async.add(key, await _from_async(_dumps, value), self._ttl(timeout))

    def get_or_set(
        self,
        key: Any,
        default: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        """In an lww bucket, concurrent misses compute once, and a delete meanwhile wins."""
        if (value := self.get(key, _MISSING, version)) is not _MISSING:
            return value

        def compute() -> bytes:
            return _dumps(default() if callable(default) else default)

        key, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if entry := finish(self._sync.fill(key, compute, ttl)):
            return _loads(entry)
        value = default() if callable(default) else default
        entry = finish(_add_and_get(self._sync, key, _dumps(value), ttl))
        return value if entry is None else _loads(entry)

    async def aget_or_set(
        self,
        key: Any,
        default: Any,
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> Any:
        if (value := await self.aget(key, _MISSING, version)) is not _MISSING:
            return value

        async def compute() -> bytes:
            return await _from_async(_dumps, default() if callable(default) else default)

        key, ttl = self.make_and_validate_key(key, version), self._ttl(timeout)
        if entry := await self._async.fill(key, compute, ttl):
            return await _from_async(_loads, entry)
        value = default() if callable(default) else default
        entry = await _add_and_get(self._async, key, await _from_async(_dumps, value), ttl)
        return value if entry is None else await _from_async(_loads, entry)

    def touch(
        self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        key = self.make_and_validate_key(key, version)
        return finish(self._sync.touch(key, self._ttl(timeout)))

    async def atouch(
        self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        key = self.make_and_validate_key(key, version)
        return await self._async.touch(key, self._ttl(timeout))

    def delete(self, key: Any, version: int | None = None) -> bool:
        return finish(self._sync.remove(self.make_and_validate_key(key, version)))

    async def adelete(self, key: Any, version: int | None = None) -> bool:
        return await self._async.remove(self.make_and_validate_key(key, version))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return finish(self._sync.exists(self.make_and_validate_key(key, version)))

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        return await self._async.exists(self.make_and_validate_key(key, version))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return finish(self._incr(self._sync, key, delta, version))

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await self._incr(self._async, key, delta, version)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        return _found(
            keys, finish(self._sync.get_many(self._keys(keys, version), self._near(*keys)))
        )

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        entries = await self._async.get_many(self._keys(keys, version), self._near(*keys))
        return await _from_async(_found, keys, entries)

    def set_many(
        self,
        data: Mapping[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        stored = finish(self._sync.set_many(self._values(data, version), self._ttl(timeout)))
        return self._failed(data, version, stored)

    async def aset_many(
        self,
        data: Mapping[Any, Any],
        timeout: float | None = DEFAULT_TIMEOUT,
        version: int | None = None,
    ) -> list[Any]:
        values = await _from_async(self._values, data, version)
        return self._failed(data, version, await self._async.set_many(values, self._ttl(timeout)))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        finish(self._sync.delete_many(self._keys(keys, version)))

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await self._async.delete_many(self._keys(keys, version))

    def clear(self) -> None:
        """Deletes the entries with this cache's `KEY_PREFIX`, in all versions.

        The sessions of `annulet.django_sessions` remain.
        """
        finish(self._sync.clear(self._session_marker()))

    async def aclear(self) -> None:
        await self._async.clear(self._session_marker())

    async def _incr(self, store: Store, key: Any, delta: int, version: int | None) -> int:
        try:
            return await store.increment(self.make_and_validate_key(key, version), delta, None)
        except KeyError:
            raise ValueError(f"Key '{key}' not found") from None

    def _near(self, *keys: Any) -> NearCache | None:
        # These are the caller's keys, because a `KEY_FUNCTION` can hide which are sessions.
        near = self._near_cache
        return None if near is None or any(map(_is_session, map(str, keys))) else near

    def _session_marker(self) -> str | None:
        """Text in the keys of the sessions that `clear` must keep, if there are any."""
        try:
            name = settings.SESSION_ENGINE
        except ImproperlyConfigured:
            # The backend also works without a Django project.
            return None
        engine = import_module(name).SessionStore
        if not getattr(engine, "_survives_clear", False):
            return None
        cache = caches[settings.SESSION_CACHE_ALIAS]
        if not (isinstance(cache, AnnuletCache) and self._sync.may_share_keys(cache._sync)):
            return None
        marker: str = engine.cache_key_prefix
        if not marker or marker not in cache.make_key(marker + "0" * 32):
            raise ImproperlyConfigured(
                "cannot clear the cache, because its KEY_FUNCTION hides which keys are sessions: "
                "point SESSION_CACHE_ALIAS at a copy of this cache's settings, and give this "
                "cache another KEY_PREFIX"
            )
        return marker

    def _failed(
        self, keys: Iterable[Any], version: int | None, stored: dict[str, bool]
    ) -> list[Any]:
        if all(stored.values()):
            return []
        return [key for key in keys if not stored[self.make_key(key, version)]]

    def _keys(self, keys: Iterable[Any], version: int | None) -> list[str]:
        return [self.make_and_validate_key(key, version) for key in keys]

    def _values(self, data: Mapping[Any, Any], version: int | None) -> dict[str, bytes]:
        return dict(zip(self._keys(data, version), map(_dumps, data.values()), strict=True))

    def _ttl(self, timeout: float | None) -> float:
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        return math.inf if timeout is None else float(timeout)


async def _add_and_get(store: Store, key: str, data: bytes, ttl: float) -> Entry | None:
    """Adds a value, and returns the stored one, which may be another caller's."""
    await store.approximate().add(key, data, ttl)
    return await store.get(key)


async def _from_async(convert: Callable[..., _T], *arguments: Any) -> _T:
    """Pickles or unpickles. A thread is used only if that queries the database, as a lazy
    `QuerySet` does, which Django forbids on the event loop."""
    try:
        return convert(*arguments)
    except SynchronousOnlyOperation:
        return await sync_to_async(convert)(*arguments)


def _is_session(key: str) -> bool:
    return _SESSION_MARKER in key


def _found(keys: list[Any], entries: list[Entry | None]) -> dict[Any, Any]:
    pairs = zip(keys, entries, strict=True)
    return {key: _loads(entry) for key, entry in pairs if entry is not None}


def _dumps(value: Any) -> bytes:
    # A counter must be decimal text for `increment`. A `bool` must not become a number.
    if type(value) is int and value.bit_length() <= 64:
        return b"%d" % value
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _loads(entry: Entry) -> Any:
    value = entry.value
    return pickle.loads(value) if value.startswith(pickle.PROTO) else int(value)
