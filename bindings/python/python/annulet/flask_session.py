"""Flask-Session, with a new ID at each login, and logouts that no slow save undoes.

    app.config["SESSION_CACHELIB"] = AnnuletCache("annulet:///web")
    app.config["SESSION_USER_FIELDS"] = ["user"]
    Session(app)

`SESSION_USER_FIELDS` names the fields that identify the user, and is optional with Flask-Login.
The other settings are those of `flask_session.Session`, whose sessions it also reads.
"""

from __future__ import annotations

import sys
from abc import ABC
from datetime import datetime, timedelta
from functools import partial
from typing import Any, NoReturn

import flask_session  # type: ignore[import-untyped]
from flask import Flask, Request, Response
from flask.sessions import SessionMixin
from flask_session.cachelib import (  # type: ignore[import-untyped]
    CacheLibSession,
    CacheLibSessionInterface,
)
from itsdangerous import BadSignature

from . import Error
from ._cookies import make_private
from ._lifetime import Lifetime, seconds
from ._sessions import Sessions, StoredSession, Tracked, parse_user_fields
from ._store import finish
from ._turns import turn
from .cachelib import AnnuletCache

__all__ = ["Session"]

_FLASK_LOGIN_FIELD = "_user_id"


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
        names = app.config.get("SESSION_USER_FIELDS", () if "flask_login" in sys.modules else None)
        example = 'app.config["SESSION_USER_FIELDS"] = ["user"]'
        user_fields = parse_user_fields("SESSION_USER_FIELDS", names, example)
        super().init_app(app)
        renew_every = seconds("SESSION_RENEW_EVERY", app.config.get("SESSION_RENEW_EVERY", 60))
        # Without this setting, requests do not extend a session, so its expiry stays exact.
        if not app.config["SESSION_REFRESH_EACH_REQUEST"]:
            renew_every = 0
        app.session_interface = _Interface(app, renew_every, (*user_fields, _FLASK_LOGIN_FIELD))


class _Session(Tracked, CacheLibSession):  # type: ignore[misc]
    _stored: StoredSession | None = None

    def __reduce__(self) -> tuple[object, ...]:
        # A copy or a pickle has only the contents.
        return dict, (dict(self),)


class _Interface(CacheLibSessionInterface, ABC):  # type: ignore[misc]
    cache: AnnuletCache
    session_class = _Session

    def __init__(self, app: Flask, renew_every: float, user_fields: tuple[str, ...]) -> None:
        self.__dict__.update(vars(app.session_interface))
        self._app = app
        self._renew_every = renew_every
        store = self.cache._strict.with_key_start(self.key_prefix)
        new_id = partial(self._generate_sid, self.sid_length)
        self._sessions = Sessions(
            store, self._get_store_id, new_id, self._dumps, self._loads, user_fields
        )

    def open_session(self, app: Flask, request: Request) -> Any:
        cookie = request.cookies.get(self.get_cookie_name(app), "")
        try:
            cookie = self._unsign(app, cookie) if cookie and self.use_signer else cookie
        except BadSignature:
            cookie = ""
        stored = StoredSession(self._sessions)
        try:
            fields = finish(stored.load(cookie))
        except Error as error:
            return _Unreadable(error)
        session = _Session(fields, sid=stored.id, permanent=not fields and self.permanent)
        session._stored = stored
        return session

    def regenerate(self, session: Any) -> None:
        """Gives the session a new ID. Its old record is deleted once the new one is saved."""
        if session:
            session.sid, session.modified = self._sessions.new_id(), True

    def save_session(self, app: Flask, session: Any, response: Response) -> None:
        if isinstance(session, _Unreadable) or not (session.accessed or session.modified):
            return
        response.vary.add("Cookie")
        stored = session._stored = session._stored or StoredSession(self._sessions)
        lifetime, may_extend = self._lifetime(app), self.should_set_storage(app, session)
        with turn(stored.id):
            stored.id = session.sid
            cookie = finish(stored.save(session, lifetime, may_extend=may_extend))
            session.sid = stored.id
        if cookie is None:
            return
        name = self.get_cookie_name(app)
        attributes = {
            "domain": self.get_cookie_domain(app),
            "path": self.get_cookie_path(app),
            "httponly": self.get_cookie_httponly(app),
            "secure": self.get_cookie_secure(app),
            "samesite": self.get_cookie_samesite(app),
        }
        if cookie:
            cookie = self._sign(app, cookie) if self.use_signer else cookie
            expires = self.get_expiration_time(app, session)
            response.set_cookie(name, cookie, expires=expires, **attributes)
        else:
            response.delete_cookie(name, **attributes)
        make_private(response.headers)

    def get_expiration_time(self, app: Flask, session: SessionMixin) -> datetime | None:
        expires: datetime | None = super().get_expiration_time(app, session)
        return expires and expires + timedelta(seconds=self._lifetime(app).interval)

    def _lifetime(self, app: Flask) -> Lifetime:
        return Lifetime(self.cache._ttl(app.permanent_session_lifetime), self._renew_every)

    def _get_store_id(self, sid: str) -> str:
        name = self.get_cookie_name(self._app)
        return f"{self.key_prefix}{sid}" + ("" if name == "session" else f".{name}")

    def _delete_session(self, store_id: str) -> None:
        finish(self.cache._strict.remove(store_id))

    def _loads(self, value: bytes) -> Any:
        return self.cache.serializer.loads(value)

    def _dumps(self, record: object) -> bytes:
        value = self.cache.serializer.dumps(record)
        if value is None:
            raise TypeError("cannot save the session: it has a value that cannot be serialized")
        return value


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
