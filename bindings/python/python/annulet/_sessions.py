"""Sessions for Flask and Starlette: one record under one ID, which changes at a login.

Neither framework marks a login, so the application names the fields that identify its user.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import wraps
from typing import Any

from . import Entry
from ._changes import Fields, is_same, is_unset, log_discarded, reconcile
from ._lenient import _OUTAGE, log_outage
from ._lifetime import Lifetime
from ._store import Store
from ._views import view_of, with_fields

_COOKIE = re.compile(r"([\w-]+)(?:\.([\w-]+))?", re.ASCII)


def parse_user_fields(setting: str, names: object, example: str) -> tuple[str, ...]:
    """`example` is the code that sets `setting`."""
    if names is None:
        raise TypeError(
            f"{setting} is required, so that a login gets a new session ID: add {example}, with "
            "the session's fields that identify the user. Use [] if the site has no logins, or "
            "calls `regenerate` at each one"
        )
    found = tuple(names) if isinstance(names, Iterable) and not isinstance(names, str) else (names,)
    if not all(isinstance(name, str) and name for name in found):
        raise TypeError(f"{setting} must be a list of field names, as in {example}")
    return tuple(map(str, found))


class Tracked(dict[str, Any]):
    """Records whether a request has used its session, and whether it has asked for a new ID."""

    accessed = is_restarted = False

    def clear(self) -> None:
        self.accessed = self.is_restarted = True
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
    new_id: Callable[[], str]
    dumps: Callable[[Any], bytes]
    loads: Callable[[bytes], Any]
    user_fields: tuple[str, ...]


class StoredSession:
    """A session as one request has last read or written it."""

    def __init__(self, sessions: Sessions) -> None:
        # The ID of the next save. Setting another renews the session's ID.
        self.id = sessions.new_id()
        self._sessions = sessions
        # The ID of the record, with its version and value. A new session has none.
        self._stored_id: str | None = None
        self._seen: tuple[str, bytes] | None = None
        self._entry: Entry | None = None
        # Serializing the fields again can give other bytes than those that were read.
        self._unchanged = sessions.dumps({})
        # These apply only to a record with views.
        self._secret, self._is_ending = "", False

    async def load(self, cookie: str) -> Fields:
        parts = _COOKIE.fullmatch(cookie)
        entry = parts and await self._sessions.store.get(self._sessions.key(parts[1]))
        view = parts and entry and view_of(self._sessions.loads(entry.value), parts[2] or "")
        if not (parts and entry and view):
            return {}
        self.id, self._secret = parts.groups("")
        self._stored_id, self._entry, self._seen = self.id, entry, (entry.version, entry.value)
        self._unchanged, self._is_ending = self._sessions.dumps(view.fields), view.is_ending
        return view.fields

    def has_changed(self, fields: Fields) -> bool:
        return self._sessions.dumps(fields) != self._unchanged

    async def save(
        self, session: Tracked, lifetime: Lifetime, *, may_extend: bool = True
    ) -> str | None:
        """Returns the cookie to set, or an empty one to delete it.

        `None` leaves the browser's cookie alone, which may be that of a newer login by now.
        """
        value, ttl = self._sessions.dumps(dict(session)), lifetime.stored_ttl
        is_restarted = session.is_restarted or self.id != self._stored_id
        session.is_restarted = False
        if value == self._unchanged and not is_restarted:
            # An earlier save of this request may have gone into another response.
            has_cookie = self._entry is None or (may_extend and await self._extend(lifetime))
        elif not session:
            has_existed = await self._remove()
            self.id, self._stored_id = self._sessions.new_id(), None
            return "" if has_existed else None
        elif is_restarted:
            has_cookie = await self._renew_id(value, ttl, is_login=True)
        elif changes := self._user_changes(value):
            is_login = any(is_unset(old) and not is_unset(new) for old, new in changes)
            has_cookie = await self._renew_id(value, ttl, is_login=is_login)
        else:
            has_cookie = await self._replace(value, ttl)
        if not has_cookie:
            return None
        return f"{self.id}.{self._secret}" if self._secret else self.id

    def _user_changes(self, value: bytes) -> list[tuple[Any, Any]]:
        """The old and the new value of each user field that has changed."""
        old, new = map(self._sessions.loads, (self._unchanged, value))
        pairs = ((_at(old, path), _at(new, path)) for path in self._sessions.user_fields)
        return [pair for pair in pairs if not is_same(*pair)]

    async def _extend(self, lifetime: Lifetime) -> bool:
        """Returns whether to send the cookie again."""
        store, key = self._sessions.store, self._sessions.key(self.id)
        try:
            return not self._is_ending and await lifetime.renew(store, key, self._entry)
        except _OUTAGE as error:
            # The page is right without it, and the next request tries again.
            log_outage("cannot renew a session", error)
            return False

    async def _remove(self) -> bool:
        """Returns whether the record still existed."""
        if self._stored_id is None:
            return False
        return await self._sessions.store.remove(self._sessions.key(self._stored_id))

    async def _renew_id(self, value: bytes, ttl: float, *, is_login: bool) -> bool:
        """Stores a new record first, so that a failure leaves the user logged in."""
        store = self._sessions.store
        new_id = self._sessions.new_id() if self.id == self._stored_id else self.id
        version = await store.insert(self._sessions.key(new_id), value, ttl, "saving a session")
        if version is None:
            return False
        was_valid = await self._remove() and not self._is_ending
        if not (was_valid or is_login):
            await store.remove(self._sessions.key(new_id))
            log_discarded()
            return False
        self.id = self._stored_id = new_id
        self._seen, self._entry, self._unchanged = (version, value), None, value
        self._secret, self._is_ending = "", False
        return True

    async def _replace(self, value: bytes, ttl: float) -> bool:
        loads, dumps = self._sessions.loads, self._sessions.dumps
        written = b""

        def change(old: bytes) -> bytes | None:
            nonlocal written
            view = view_of(record := loads(old), self._secret)
            if view is None or view.is_ending:
                return None
            fields = reconcile(loads(self._unchanged), view.fields, loads(value))
            written = dumps(with_fields(record, self._secret, fields))
            return written

        key = self._sessions.key(self.id)
        version = await self._sessions.store.replace(key, change, ttl, self._seen)
        if version is None:
            log_discarded()
            return False
        self._seen, self._entry, self._unchanged = (version, written), None, value
        return True


def _at(value: Any, path: str) -> Any:
    """The value at a path such as `user.id`. A value that has no such parts counts whole."""
    name, _, rest = path.partition(".")
    if not isinstance(value, Mapping):
        value = getattr(value, name, value)
    elif path in value:
        return value[path]
    else:
        value = value.get(name)
    return _at(value, rest) if rest else value
