"""Converts Pydantic models and dataclasses to and from plain JSON values, without Pydantic."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict
from uuid import UUID

_FROM_TEXT: dict[Any, Callable[[str], Any]] = {
    # Python 3.10 does not read `Z`.
    datetime: lambda text: datetime.fromisoformat(text.replace("Z", "+00:00")),
    date: date.fromisoformat,
    Decimal: Decimal,
    UUID: UUID,
}
_hints = lru_cache(maxsize=1024)(get_type_hints)


def to_plain(value: Any) -> Any:
    """Converts one object that the `json` module cannot encode."""
    if hasattr(type(value), "model_dump"):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    if is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in fields(value)}
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Decimal | UUID):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def from_plain(model: Any, plain: Any, path: str) -> Any:
    """Raises `ValueError` for a value of another type, and `TypeError` for an unsupported model."""
    kind, arguments = get_origin(model) or model, get_args(model)
    if kind in (Any, object):
        return plain
    if hasattr(kind, "model_validate_json"):
        # A strict model takes dates as text only from JSON.
        return kind.model_validate_json(json.dumps(plain))
    if kind in (Union, UnionType):
        for option in arguments:
            with suppress(ValueError):
                return from_plain(option, plain, path)
    elif kind is Literal:
        if plain in arguments:
            return plain
    elif kind in (NoneType, bool, int, float, str):
        if type(plain) is kind or (kind, type(plain)) == (float, int):
            return plain
    elif kind in _FROM_TEXT:
        if isinstance(plain, str):
            with suppress(ValueError, ArithmeticError):
                return _FROM_TEXT[kind](plain)
    elif kind in (list, tuple, Sequence):
        if isinstance(plain, list):
            return _from_list(kind, arguments, plain, path)
    elif kind in (dict, Mapping) or is_typeddict(kind) or is_dataclass(kind):
        if isinstance(plain, dict):
            return _from_dict(kind, arguments, plain, path)
    elif isinstance(kind, type) and issubclass(kind, Enum):
        return kind(plain)
    else:
        raise TypeError(f"cannot read {path} as {model!r}: use a Pydantic model for this type")
    raise ValueError(f"{path} is not a valid {getattr(model, '__name__', model)}")


def _from_list(kind: Any, arguments: tuple[Any, ...], plain: list[Any], path: str) -> Any:
    if kind is not tuple or not arguments or ... in arguments:
        arguments = (arguments or (Any,))[:1] * len(plain)
    if len(arguments) != len(plain):
        raise ValueError(f"{path} has {len(plain)} items, not {len(arguments)}")
    items = [from_plain(arguments[at], item, f"{path}[{at}]") for at, item in enumerate(plain)]
    return tuple(items) if kind is tuple else items


def _from_dict(kind: Any, arguments: tuple[Any, ...], plain: dict[str, Any], path: str) -> Any:
    if kind in (dict, Mapping):
        keys, items = arguments or (Any, Any)
        return {
            int(key) if keys is int else from_plain(keys, key, path): from_plain(items, item, path)
            for key, item in plain.items()
        }
    hints = _hints(kind)
    if is_typeddict(kind):
        names = list(hints)
    else:
        given = [field for field in fields(kind) if field.init]
        names = [field.name for field in given]
        for field in given:
            if field.name not in plain and field.default is field.default_factory is MISSING:
                raise ValueError(f"{path}.{field.name} is missing")
    # Unknown fields are ignored, so that a newer version of the application can add some.
    found = (name for name in names if name in plain)
    return kind(**{name: from_plain(hints[name], plain[name], f"{path}.{name}") for name in found})
