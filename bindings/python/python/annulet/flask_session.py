"""Flask-Session, with a save that does not undo a concurrent logout.

    app.config.update(SESSION_TYPE="cachelib", SESSION_CACHELIB=AnnuletCache("annulet:///web"))
    Session(app)

The settings and the stored sessions are those of `flask_session.Session`.
"""

from __future__ import annotations

from abc import ABC
from contextlib import suppress
from contextvars import ContextVar
from datetime import datetime, timedelta
from typing import Any, NamedTuple, NoReturn

import flask_session  # type: ignore[import-untyped]
from flask import Flask, Request, Response
from flask.sessions import SessionMixin
from flask_session.cachelib import CacheLibSessionInterface  # type: ignore[import-untyped]

from . import Entry, Error
from ._cookies import is_public, made_private
from ._lifetime import Lifetime, seconds
from ._store import finish
from ._turns import turn
from ._users import USUAL_FIELDS, is_same_user, user_fields
from .cachelib import AnnuletCache

__all__ = ["Session"]

# The entry of the session that was just read. Flask-Session passes on only its contents.
_entry: ContextVar[Entry | None] = ContextVar("annulet_session_entry", default=None)
# The fields that say who is logged in: that of Flask-Login, and the usual others.
_USER_FIELDS = ("_user_id", *USUAL_FIELDS)


class Session(flask_session.Session):  # type: ignore[misc]
    """Use this in place of `flask_session.Session`."""

    def init_app(self, app: Flask) -> None:
        cache = app.config.get("SESSION_CACHELIB")
        kind = app.config.setdefault("SESSION_TYPE", "cachelib")
        if str(kind).lower() != "cachelib" or not isinstance(cache, AnnuletCache):
            raise RuntimeError(
                'cannot store sessions in Annulet: set SESSION_TYPE to "cachelib" and '
                "SESSION_CACHELIB to an annulet.cachelib.AnnuletCache"
            )
        super().init_app(app)
        fields = user_fields(app.config.get("SESSION_USER_FIELDS", _USER_FIELDS))
        renew_every = seconds("SESSION_RENEW_EVERY", app.config.get("SESSION_RENEW_EVERY", 0))
        # Without this setting, requests do not extend a session, so its expiry stays exact.
        if not app.config["SESSION_REFRESH_EACH_REQUEST"]:
            renew_every = 0
        app.session_interface = _Interface(app.session_interface, fields, renew_every)


class _Interface(CacheLibSessionInterface, ABC):  # type: ignore[misc]
    cache: AnnuletCache

    def __init__(self, configured: object, fields: tuple[str, ...], renew_every: float) -> None:
        self.__dict__.update(vars(configured))
        self._user_fields = fields
        self._renew_every = renew_every

    def open_session(self, app: Flask, request: Request) -> Any:
        try:
            session = super().open_session(app, request)
        except Error as error:
            return _Unreadable(error)
        # Empty sessions are never stored, so an empty one is new.
        if session and (entry := _entry.get()):
            session._loaded = _Loaded(
                session.sid, entry.value, entry.version, self._dumps(session), entry
            )
        return session

    def save_session(self, app: Flask, session: Any, response: Response) -> None:
        cache_control = ", ".join(response.headers.getlist("Cache-Control"))
        if isinstance(session, _Unreadable):
            return
        cookies = len(response.headers.getlist("Set-Cookie"))
        if is_public(cache_control) and self._is_unchanged(session):
            if session.accessed:
                response.vary.add("Cookie")
            return
        # A session that may be deleted sets no cookie, which could replace that of a new login.
        with suppress(_NotSaved):
            super().save_session(app, session, response)
        if len(response.headers.getlist("Set-Cookie")) > cookies:
            response.headers["Cache-Control"] = made_private(cache_control)

    def _is_unchanged(self, session: Any) -> bool:
        loaded: _Loaded = getattr(session, "_loaded", _Loaded())
        # The request's own save, as in `regenerate`, leaves no entry.
        is_same = loaded.entry is not None and session.sid == loaded.sid
        return is_same and self._dumps(session) == loaded.unchanged

    def get_expiration_time(self, app: Flask, session: SessionMixin) -> datetime | None:
        expires: datetime | None = super().get_expiration_time(app, session)
        interval = self._lifetime(app.permanent_session_lifetime).interval
        return expires and expires + timedelta(seconds=interval)

    def _lifetime(self, configured: timedelta) -> Lifetime:
        return Lifetime(self.cache._ttl(configured), self._renew_every)

    def _retrieve_session_data(self, store_id: str) -> Any:
        entry = finish(self.cache._strict.get(store_id))
        _entry.set(entry)
        return self.cache._loads(entry)

    def _delete_session(self, store_id: str) -> None:
        finish(self.cache._strict.remove(store_id))

    def _upsert_session(self, session_lifetime: timedelta, session: Any, store_id: str) -> None:
        with turn(store_id):
            self._write(session, store_id, self._lifetime(session_lifetime))

    def _write(self, session: Any, store_id: str, lifetime: Lifetime) -> None:
        ttl = lifetime.stored_ttl
        store, value = self.cache._strict, self._dumps(session)
        loaded: _Loaded = getattr(session, "_loaded", _Loaded())

        def has_same_user(old: bytes) -> bool:
            loads = self.cache.serializer.loads
            return old == loaded.stored or is_same_user(
                loads(old) or {}, loads(loaded.stored) or {}, self._user_fields
            )

        if session.sid != loaded.sid:
            version = "" if finish(store.set(store_id, value, ttl)) else None
        elif value == loaded.unchanged:
            # Writing the old contents would undo another request's changes.
            is_renewed = finish(lifetime.renew(store, store_id, loaded.entry))
            version = loaded.version if is_renewed else None
        else:
            version = finish(store.replace(store_id, value, ttl, loaded.version, has_same_user))
        if version is None:
            raise _NotSaved
        session._loaded = _Loaded(session.sid, value, version, value)

    def _dumps(self, session: Any) -> bytes:
        value = self.cache.serializer.dumps(dict(session))
        if value is None:
            raise TypeError("cannot save the session: it has a value that cannot be serialized")
        return value


class _Loaded(NamedTuple):
    """The session as this request last read or wrote it."""

    sid: str | None = None
    stored: bytes = b""
    version: str = ""
    # Serializing a session again can give other bytes than those that were read.
    unchanged: bytes = b""
    entry: Entry | None = None


class _NotSaved(Exception):
    """The session needs no write, or was deleted or given another user after it was loaded."""


class _Unreadable(SessionMixin):
    """Raises the error of a failed load when it is used.

    Flask loads the session for every request, including those that do not need it.
    """

    def __init__(self, error: Error) -> None:
        self._error = error

    def _raise(self, *_arguments: object) -> NoReturn:
        raise self._error

    __getitem__ = __setitem__ = __delitem__ = __iter__ = __len__ = _raise

    @property
    def sid(self) -> NoReturn:
        raise self._error
