"""Compares the users of two sessions, so that a slow save does not undo a login or a logout."""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Mapping

# The session fields that usually hold the user, besides that of the framework's own login.
USUAL_FIELDS = ("user_id", "user", "username")
# The first of these that a user has identifies it. Its other fields can change without a login.
_ID_FIELDS = ("id", "_id", "sub", "username", "email")


def user_fields(setting: str | Iterable[str]) -> tuple[str, ...]:
    """Parses `SESSION_USER_FIELDS`."""
    return (setting,) if isinstance(setting, str) else tuple(setting)


def is_same_user(
    first: Mapping[str, object], second: Mapping[str, object], fields: Iterable[str]
) -> bool:
    """Takes freshly deserialized sessions, because a request can change its user in place."""
    return all(_is_same(first.get(field), second.get(field)) for field in fields)


def _is_same(first: object, second: object) -> bool:
    try:
        first, second = _identity(first), _identity(second)
        # An object without `__eq__` never equals its copy, and equal sets can pickle differently.
        return pickle.dumps(first) == pickle.dumps(second) or bool(first == second)
    except Exception:
        # The application's own code has raised. Dropping a save is the safer error.
        return False


def _identity(user: object) -> tuple[str, object]:
    for field in _ID_FIELDS:
        value = user.get(field) if isinstance(user, Mapping) else getattr(user, field, None)
        if value is not None and value != "":
            return field, value
    return "", user
