"""Decides what a request stores if another request has saved its session meanwhile.

The functions take freshly deserialized sessions, because a request can change a value in place.
"""

from __future__ import annotations

import pickle
from contextlib import suppress
from typing import Any

Fields = dict[str, Any]


def reconcile(loaded: Fields, stored: Fields, own: Fields) -> Fields:
    """The request's own fields, with those that the other request has added.

    If that would undo a change, which may be a login or a logout, only its removals apply.
    """
    if undoes(loaded, stored, own):
        return with_removals(loaded, stored, own)
    return {name: value for name, value in stored.items() if name not in loaded} | own


def undoes(loaded: Fields, stored: Fields, own: Fields) -> bool:
    """Whether `own` would restore a field that another request has removed or replaced."""
    return any(_undoes(value, stored.get(name), own.get(name)) for name, value in loaded.items())


def with_removals(loaded: Fields, stored: Fields, own: Fields) -> Fields:
    """`stored` without the fields that the request has removed, or set to `None` or `False`."""
    result = {name: value for name, value in stored.items() if name in own or name not in loaded}
    for name in result.keys() & loaded.keys():
        values = loaded[name], stored[name], own[name]
        if all(type(value) is dict for value in values):
            result[name] = with_removals(*values)
        elif is_unset(own[name]) and not is_unset(loaded[name]):
            result[name] = own[name]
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


def _undoes(loaded: object, stored: object, own: object) -> bool:
    if is_same(stored, loaded) or is_same(stored, own):
        return False
    if is_same(own, loaded):
        return True
    if isinstance(loaded, dict) and isinstance(own, dict):
        return not isinstance(stored, dict) or undoes(loaded, stored, own)
    return is_unset(stored) and not is_unset(own)
