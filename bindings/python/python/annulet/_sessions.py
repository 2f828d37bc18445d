"""Sessions for Flask and Starlette, which have no call that marks a login.

Any new value may be a login, so it is visible only to a new cookie, `ID.SECRET`. The record keeps
what the earlier cookies see until shortly after a newer one is used, because a response can be lost
and other requests can be on their way. A removal may be a logout, so it applies to all cookies.

A session that has never had a second cookie is stored as its fields, and its cookie is the bare ID.
Any other is a list of views, oldest first, each with only its differences from the last.
"""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from hashlib import sha256
from typing import Any

from . import Entry
from ._changes import Fields, is_same, is_unset, undoes, with_removals
from ._lenient import _OUTAGE, log_outage
from ._lifetime import Lifetime
from ._store import Store

# How long a cookie stays valid after the first use of a newer one, in seconds.
_OVERLAP = 60
# After so many seconds, a new cookie that the browser does not send counts as lost.
_DELIVERY = 5
# How many cookies of one session are valid at once.
_VIEWS_MAX = 32
_SECRET_BYTES = 16
_COOKIE = re.compile(r"([\w-]+)(?:\.([\w-]+))?", re.ASCII)


class Tracked(dict[str, Any]):
    """Records whether a request has used its session, and whether it has cleared it."""

    accessed = is_cleared = False

    def clear(self) -> None:
        self.accessed = self.is_cleared = True
        super().clear()


def _track(name: str) -> None:
    @wraps(getattr(dict, name))
    def method(self: Tracked, /, *arguments: Any, **fields: Any) -> Any:
        self.accessed = True
        return getattr(super(Tracked, self), name)(*arguments, **fields)

    setattr(Tracked, name, method)


for _name in (
    "__contains__", "__delitem__", "__eq__", "__getitem__", "__ior__", "__iter__", "__len__",
    "__setitem__", "get", "items", "keys", "pop", "popitem", "setdefault", "update", "values",
):  # fmt: skip
    _track(_name)


@dataclass(frozen=True)
class Sessions:
    """Where and how a framework stores its sessions."""

    store: Store
    # The key of an ID.
    key: Callable[[str], str]
    dumps: Callable[[Any], bytes]
    loads: Callable[[bytes], Any]


@dataclass(eq=False)
class _View:
    """What one cookie sees. The times are Unix times."""

    # A hash of the cookie's secret, which keeps live cookies out of exports and backups.
    digest: str
    fields: Fields
    issued_at: float = 0
    ends_at: float | None = None


class StoredSession:
    """A session as one request has last read or written it. A new one is stored under `id`."""

    def __init__(self, sessions: Sessions, new_id: str) -> None:
        self.id = new_id
        self._sessions = sessions
        self._secret = ""
        self._entry: Entry | None = None
        # The record's version and value. A new session has none.
        self._seen: tuple[str, bytes] | None = None
        # Serializing the fields again can give other bytes than those that were read.
        self._unchanged = sessions.dumps({})
        self._seen_at = time.time()
        # Whether the cookie is in use for the first time, and whether the browser lacks it.
        self._is_first_use = self._is_issued = False

    async def load(self, cookie: str) -> Fields:
        parts = _COOKIE.fullmatch(cookie)
        entry = parts and await self._sessions.store.get(self._sessions.key(parts[1]))
        if not (parts and entry):
            return {}
        views = self._decode(entry.value)
        view = _find(views, parts[2] or "")
        if view is None:
            return {}
        self.id, self._secret = parts.groups("")
        self._entry, self._seen = entry, (entry.version, entry.value)
        self._unchanged = self._sessions.dumps(view.fields)
        self._is_first_use = any(older.ends_at is None for older in views[: views.index(view)])
        return view.fields

    def has_changed(self, fields: Fields) -> bool:
        return self._sessions.dumps(fields) != self._unchanged

    async def save(
        self, session: Tracked, lifetime: Lifetime, *, may_renew: bool = True
    ) -> str | None:
        """Returns the cookie to set, or an empty one to delete it.

        `None` leaves the browser's cookie alone, which may be that of a newer login by now.
        """
        store, key = self._sessions.store, self._sessions.key(self.id)
        value = self._sessions.dumps(dict(session))
        is_cleared, session.is_cleared = session.is_cleared, False
        if self._seen is None:
            ttl = lifetime.stored_ttl
            version = await store.insert(key, value, ttl, "saving a session") if session else None
            if version is None:
                return None
            self._seen, self._unchanged, self._is_issued = (version, value), value, True
        elif not session and (is_cleared or await self._is_newest()):
            await store.remove(key)
            return ""
        elif not session and not self._sessions.loads(self._unchanged):
            return None
        elif value != self._unchanged or is_cleared:
            if not await self._write(value, is_cleared, lifetime.stored_ttl):
                return None
        elif not self._is_issued and not await self._renew(lifetime, may_renew):
            return None
        return f"{self.id}.{self._secret}" if self._secret else self.id

    async def _renew(self, lifetime: Lifetime, may_renew: bool) -> bool:
        """Returns whether to send the cookie again."""
        store, key = self._sessions.store, self._sessions.key(self.id)
        try:
            if self._is_first_use:
                ttl = lifetime.stored_ttl if may_renew else None
                return await self._write(self._unchanged, False, ttl) and may_renew
            if not (may_renew and await lifetime.renew(store, key, self._entry)):
                return False
            views = await self._read()
            return bool(views) and self._rival(views) is None
        except _OUTAGE as error:
            # The page is right without it, and the next request tries again.
            log_outage("cannot renew a session", error)
            return False

    async def _is_newest(self) -> bool:
        return _find((await self._read())[-1:], self._secret) is not None

    async def _read(self) -> list[_View]:
        entry = await self._sessions.store.get(self._sessions.key(self.id))
        return self._decode(entry.value) if entry else []

    async def _write(self, value: bytes, is_cleared: bool, ttl: float | None) -> bool:
        """Returns whether the request's cookie is the one that the browser should have."""
        loads, dumps = self._sessions.loads, self._sessions.dumps
        new_secret = secrets.token_urlsafe(_SECRET_BYTES)
        loaded, own = loads(self._unchanged), loads(value)
        # By bytes, because an object can equal its changed copy.
        is_removal = not is_cleared and (
            value == self._unchanged or dumps(with_removals(loaded, loaded, own)) == dumps(own)
        )
        is_stored, record = False, b""

        def change(old: bytes) -> bytes:
            nonlocal is_stored, record
            if not (views := self._decode(old)):
                # Newer code has stored a class that this code lacks.
                is_stored = False
                return old
            view, rival = _find(views, self._secret), self._rival(views)
            # A new cookie must not see a rival's additions, so it would undo those too.
            known = loaded if is_cleared or not rival else dict.fromkeys(rival.fields) | loaded
            is_stored = not (rival and is_removal) and not any(
                undoes(known, other.fields, own) for other in (view, rival) if other
            )
            for older in views[: views.index(view)] if view else ():
                older.ends_at = older.ends_at or time.time() + _OVERLAP
            for other in views:
                other.fields = {} if is_cleared else _after_removals(loaded, other.fields, own)
            if is_stored and not is_removal:
                if len(views) >= _VIEWS_MAX:
                    views.remove(next(other for other in views if other is not view))
                views.append(_View(_digest(new_secret), own, time.time()))
            record = self._encode(views)
            return record

        key = self._sessions.key(self.id)
        version = await self._sessions.store.replace(key, change, ttl, self._seen)
        if version is None or not is_stored:
            return False
        self._seen, self._unchanged, self._is_first_use = (version, record), value, False
        if not is_removal:
            self._secret, self._is_issued = new_secret, True
        return True

    def _rival(self, views: list[_View]) -> _View | None:
        """The view of a newer cookie that the browser may have."""
        view = _find(views, self._secret)
        if view is views[-1]:
            return None
        is_lost = view and not view.ends_at and self._seen_at > views[-1].issued_at + _DELIVERY
        return None if is_lost else views[-1]

    def _decode(self, value: bytes) -> list[_View]:
        record = self._sessions.loads(value)
        if not isinstance(record, list):
            return [] if record is None else [_View(_digest(""), record)]
        newest = record[-1]["fields"]
        return [
            _View(
                view["digest"],
                {name: newest[name] for name in view["shared"]} | view["fields"],
                view["issued_at"],
                view["ends_at"],
            )
            for view in record
            if view["ends_at"] is None or time.time() < view["ends_at"]
        ]

    def _encode(self, views: list[_View]) -> bytes:
        newest = views[-1].fields
        if [view.digest for view in views] == [_digest("")]:
            return self._sessions.dumps(newest)
        record = []
        for view in views[:-1]:
            fields = view.fields
            shared = [name for name in newest if name in fields]
            shared = [name for name in shared if is_same(fields[name], newest[name])]
            own = {name: value for name, value in fields.items() if name not in shared}
            record.append(vars(view) | {"fields": own, "shared": shared})
        return self._sessions.dumps([*record, vars(views[-1]) | {"shared": []}])


def _after_removals(loaded: Fields, fields: Fields, own: Fields) -> Fields:
    result = with_removals(loaded, fields, own)
    if is_same(result, fields):
        return fields
    # Removing a flag such as `needs_mfa` for one user must not remove it for another.
    return {name: value for name, value in result.items() if _agree(loaded.get(name), fields[name])}


def _agree(loaded: object, other: object) -> bool:
    if isinstance(loaded, dict) and isinstance(other, dict):
        return all(_agree(loaded.get(name), value) for name, value in other.items())
    return is_unset(loaded) or is_unset(other) or is_same(loaded, other)


def _find(views: list[_View], secret: str) -> _View | None:
    digest = _digest(secret)
    return next((view for view in views if view.digest == digest), None)


def _digest(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()
