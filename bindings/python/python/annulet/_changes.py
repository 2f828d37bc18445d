"""Decides what a request stores if another request has saved its session meanwhile.

The functions take freshly deserialized sessions, because a request can change a value in place.
"""

from __future__ import annotations

import pickle
from contextlib import suppress
from typing import Any

from ._lenient import LOG

Fields = dict[str, Any]


def reconcile(loaded: Fields, stored: Fields, own: Fields) -> Fields:
    """The request's own fields, unless it has changed nothing. They are never merged.

    A loaded value that another request has removed stays so, because that may be a logout.
    """
    return stored if is_same(own, loaded) else _without_removed(loaded, stored, own)


def _without_removed(loaded: Fields, stored: Fields, own: Fields) -> Fields:
    result = own.copy()
    for name in loaded.keys() & own.keys():
        before, theirs, ours = loaded[name], stored.get(name), own[name]
        if all(isinstance(value, dict) for value in (before, theirs, ours)):
            result[name] = _without_removed(before, stored[name], ours)
        elif is_unset(theirs) and not is_unset(before):
            # A new flash message survives the removal of the earlier ones.
            if isinstance(ours, list) and not is_same(ours, before):
                continue
            if name in stored:
                result[name] = theirs
            else:
                del result[name]
    return result


def is_unset(value: object) -> bool:
    return value is None or value is False


def is_same(first: Any, second: Any) -> bool:
    if type(first) is not type(second):
        return False
    if type(first) is dict:
        return first.keys() == second.keys() and all(is_same(first[k], second[k]) for k in first)
    # An array, for example, has no single truth value.
    with suppress(Exception):
        if first == second:
            return True
    # An object without `__eq__` never equals its copy.
    return pickle.dumps(first) == pickle.dumps(second)


def log_discarded() -> None:
    LOG.warning("discarding a session's changes, because it has ended or has a new ID")
