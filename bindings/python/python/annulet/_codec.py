"""Values as UTF-8 text and as JSON."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from math import isfinite
from typing import Any

from ._aliases import pydantic_fields
from ._errors import InvalidInput
from ._models import Reader, to_plain


def _to_whole(value: Any) -> Any:
    """`to_plain`, unless Pydantic would mask a secret, or write a number as `null`."""
    plain = to_plain(value)
    if not hasattr(type(value), "model_dump"):
        return plain
    masks = set()
    for leaf in _leaves(value):
        if isinstance(leaf, float) and not isfinite(leaf):
            raise ValueError(f"JSON has no number {leaf}: store it as text, or use None")
        if hasattr(type(leaf), "get_secret_value") and leaf.get_secret_value():
            masks |= {"**********", str(leaf)}
    if masks and any(type(leaf) is str and leaf in masks for leaf in _leaves(plain)):
        raise ValueError(
            f"{type(value).__name__} has a secret, of which only the mask would be stored: exclude "
            "that field, or give it a `field_serializer` that returns `get_secret_value()`"
        )
    return plain


def _leaves(value: Any) -> Iterator[Any]:
    """The values inside models and collections, except those of excluded fields."""
    pending, seen = [value], set()
    while pending:
        value = pending.pop()
        if type(value) in (str, int):
            yield value
            continue
        # A serializer may cut a cycle that the model itself has.
        if id(value) in seen:
            continue
        seen.add(id(value))
        if isinstance(value, dict):
            pending += value.values()
        elif isinstance(value, (list, tuple, set, frozenset, deque)):
            pending += value
        elif (known := pydantic_fields(type(value))) or hasattr(type(value), "model_dump"):
            pending += (getattr(value, name, None) for name in known if not known[name].exclude)
            pending.append(getattr(value, "__pydantic_extra__", None))
        elif is_dataclass(type(value)):
            pending += (getattr(value, field.name) for field in fields(value))
        else:
            yield value


_ENCODER = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_to_whole
)


def encode_json(value: Any) -> str:
    """Compact, standard JSON, which the clients of other languages can read."""
    try:
        return _ENCODER.encode(value)
    except (ValueError, RecursionError) as error:
        message = f"cannot serialize the value as JSON: {error}"
        raise InvalidInput(message, outcome="not_applied") from error


def decode_text(value: bytes | None) -> str:
    if value is None:
        raise InvalidInput("the entry has no value, because the scan was for keys only")
    try:
        return value.decode()
    except UnicodeDecodeError as error:
        raise InvalidInput(f"the value is not UTF-8 text: {error}") from error


def decode_json(value: bytes | None, model: Any = None, reader: Reader | None = None) -> Any:
    text = decode_text(value)
    try:
        plain = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise InvalidInput(f"the value is not JSON: {error}") from error
    try:
        return plain if model is None else (reader or Reader()).read(model, plain)
    except (ValueError, RecursionError) as error:
        raise InvalidInput(f"the value does not match its model: {error}") from error
