"""A Django session engine that raises storage errors, so that an outage logs no one out.

    SESSION_ENGINE = "annulet.django_sessions"

Sessions are in the cache that `SESSION_CACHE_ALIAS` names, under the same keys as those of Django's
`cache` engine if the cookie has its default name. The two engines can then serve one site during a
deployment.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends import cache
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, UpdateError
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.utils.crypto import get_random_string

from . import Entry
from ._changes import log_discarded, reconcile
from ._lenient import LOG
from ._store import Store, finish
from ._turns import async_turn, turn
from .django import AnnuletCache, _dumps, _from_async, _loads

__all__ = ["SessionStore"]


class SessionStore(cache.SessionStore):
    """A session that survives `cache.clear()`, and that `save` does not recreate after a logout."""

    # Read by `AnnuletCache.clear`.
    _survives_clear = True

    # The session key that this object has last read or saved, and its contents then. The version
    # is empty if the record differs from those.
    _seen: tuple[str | None, str, bytes] = (None, "", b"")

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

    def create(self) -> None:
        with self._keeping_key_on_error():
            super().create()

    async def acreate(self) -> None:
        with self._keeping_key_on_error():
            await super().acreate()

    def save(self, must_create: bool = False) -> None:
        if self.session_key is None:
            self.create()
            return
        with turn(self.session_key):
            value = _dumps(self._get_session(no_load=must_create))
            self._write_sync(value, self.get_expiry_age(), must_create)

    async def asave(self, must_create: bool = False) -> None:
        if self.session_key is None:
            await self.acreate()
            return
        async with async_turn(self.session_key):
            contents = dict(await self._aget_session(no_load=must_create))
            value = await _from_async(_dumps, contents)
            ttl = await self.aget_expiry_age()
            try:
                await self._write(self._cache._strict_async, value, ttl, must_create)
            except SynchronousOnlyOperation:
                # Unpickling the stored session, to compare it, queries the database.
                await sync_to_async(self._write_sync)(value, ttl, must_create)

    def delete(self, session_key: str | None = None) -> None:
        finish(self._delete(self._cache._strict_sync, session_key))

    async def adelete(self, session_key: str | None = None) -> None:
        await self._delete(self._cache._strict_async, session_key)

    @contextmanager
    def _keeping_key_on_error(self) -> Iterator[None]:
        # A cookie with a key that was never stored would log the user out.
        session_key = self.session_key
        try:
            yield
        except BaseException:
            self._session_key = session_key
            raise

    def _get_new_session_key(self) -> str:
        # Django would first read the key, but creating the session already requires it to be free.
        return get_random_string(32, VALID_KEY_CHARS)

    async def _aget_new_session_key(self) -> str:
        return self._get_new_session_key()

    async def _read(self, store: Store) -> Entry | None:
        return await store.get(self._key(self.session_key)) if self.session_key else None

    async def _exists(self, store: Store, session_key: str | None) -> bool:
        return await store.exists(self._key(session_key)) if session_key else False

    def _write_sync(self, value: bytes, ttl: float, must_create: bool) -> None:
        finish(self._write(self._cache._strict_sync, value, ttl, must_create))

    async def _write(self, store: Store, value: bytes, ttl: float, must_create: bool) -> None:
        session_key, version = self.session_key, None
        seen_key, seen_version, loaded = self._seen
        is_loaded, stored = seen_key == session_key, value

        def change(old: bytes) -> bytes:
            nonlocal stored
            stored = _reconciled(loaded, old, value) if is_loaded and old != loaded else value
            return stored

        # Loading a deleted session has reset its key.
        if session_key and must_create:
            version = await store.insert(self._key(session_key), value, ttl, "saving a session")
        elif session_key:
            seen = (seen_version, loaded) if is_loaded else None
            version = await store.replace(self._key(session_key), change, ttl, seen)
        if version is None and must_create:
            raise CreateError
        if version is None:
            log_discarded()
            raise UpdateError
        self._seen = (session_key, version if stored is value else "", value)

    async def _delete(self, store: Store, session_key: str | None) -> None:
        if session_key := self.session_key if session_key is None else session_key:
            await store.remove(self._key(session_key))

    def _key(self, session_key: str) -> str:
        # The name comes first, where no cookie's value can supply it.
        name = settings.SESSION_COOKIE_NAME
        scope = "" if name == "sessionid" else f"{name}:"
        # Not validated, because Django would put an unusual cookie into a warning.
        return self._cache.make_key(scope + self.cache_key_prefix + session_key)

    def _contents(self, entry: Entry | None) -> dict[str, Any]:
        if entry is not None:
            try:
                contents = dict(_loads(entry))
                self._seen = (self.session_key, entry.version, entry.value)
                return contents
            except SynchronousOnlyOperation:
                raise
            except Exception as error:
                # For example, a class was renamed. Raising would lock the user out.
                LOG.warning(
                    "discarding a session that cannot be unpickled: %s", type(error).__name__
                )
        self._session_key = None
        return {}


def _reconciled(loaded: bytes, stored: bytes, own: bytes) -> bytes:
    try:
        return _dumps(reconcile(*map(pickle.loads, (loaded, stored, own))))
    except SynchronousOnlyOperation:
        raise
    except Exception as error:
        # During a deployment, newer code may have stored a login with a class that this code lacks.
        raise UpdateError from error
