"""A Django session engine that raises storage errors, so that an outage logs no one out.

    SESSION_ENGINE = "annulet.django_sessions"

Sessions are in the cache that `SESSION_CACHE_ALIAS` names, under the same keys as those of Django's
`cache` engine. The two engines can therefore serve one site during a deployment.
"""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.contrib.sessions.backends import cache
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation

from . import Entry
from ._lenient import LOG
from ._store import Store, finish
from .django import AnnuletCache, _dumps, _from_async, _loads

__all__ = ["SessionStore"]


class SessionStore(cache.SessionStore):
    """A session that survives `cache.clear()`, and that `save` does not recreate after a logout."""

    # Read by `AnnuletCache.clear`.
    _survives_clear = True

    # The base classes have these, but their type stubs do not.
    _cache: AnnuletCache
    _get_session: Any
    _aget_session: Any

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        if not isinstance(self._cache, AnnuletCache):
            raise ImproperlyConfigured(
                f"{__name__} cannot use the cache {settings.SESSION_CACHE_ALIAS!r}: set "
                "SESSION_CACHE_ALIAS to a cache whose BACKEND is annulet.django.AnnuletCache"
            )

    def load(self) -> dict[str, Any]:
        return self._contents(finish(self._read(self._cache._strict_sync)))

    async def aload(self) -> dict[str, Any]:
        return await _from_async(self._contents, await self._read(self._cache._strict_async))

    def exists(self, session_key: str | None) -> bool:
        return finish(self._exists(self._cache._strict_sync, session_key))

    async def aexists(self, session_key: str | None) -> bool:
        return await self._exists(self._cache._strict_async, session_key)

    def save(self, must_create: bool = False) -> None:
        if self.session_key is None:
            self.create()
            return
        value = _dumps(self._get_session(no_load=must_create))
        finish(self._write(self._cache._strict_sync, value, self.get_expiry_age(), must_create))

    async def asave(self, must_create: bool = False) -> None:
        if self.session_key is None:
            await self.acreate()
            return
        value = await _from_async(_dumps, await self._aget_session(no_load=must_create))
        ttl = await self.aget_expiry_age()
        await self._write(self._cache._strict_async, value, ttl, must_create)

    def delete(self, session_key: str | None = None) -> None:
        finish(self._delete(self._cache._strict_sync, session_key))

    async def adelete(self, session_key: str | None = None) -> None:
        await self._delete(self._cache._strict_async, session_key)

    async def _read(self, store: Store) -> Entry | None:
        return await store.get(self._key(self.session_key)) if self.session_key else None

    async def _exists(self, store: Store, session_key: str | None) -> bool:
        return await store.exists(self._key(session_key)) if session_key else False

    async def _write(self, store: Store, value: bytes, ttl: float, must_create: bool) -> None:
        write = store.add if must_create else store.replace
        # Loading a deleted session has reset its key.
        if not (self.session_key and await write(self._key(self.session_key), value, ttl)):
            raise CreateError if must_create else UpdateError

    async def _delete(self, store: Store, session_key: str | None) -> None:
        if session_key := self.session_key if session_key is None else session_key:
            await store.remove(self._key(session_key))

    def _key(self, session_key: str) -> str:
        # Not validated, because Django would put an unusual cookie into a warning.
        return self._cache.make_key(self.cache_key_prefix + session_key)

    def _contents(self, entry: Entry | None) -> dict[str, Any]:
        if entry is not None:
            try:
                return dict(_loads(entry))
            except SynchronousOnlyOperation:
                raise
            except Exception as error:
                # For example, a class was renamed. Raising would lock the user out.
                LOG.warning(
                    "discarding a session that cannot be unpickled: %s", type(error).__name__
                )
        self._session_key = None
        return {}
