"""Converts Pydantic models and dataclasses to and from plain JSON values.

Pydantic reads its own classes, and the types that this module does not know. It is optional.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from importlib import import_module
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)
from uuid import UUID

from ._aliases import input_path, placed, pydantic_fields, stored_names

_FROM_TEXT: dict[Any, Callable[[str], Any]] = {
    # Python 3.10 does not read `Z`.
    datetime: lambda text: datetime.fromisoformat(text.replace("Z", "+00:00")),
    date: date.fromisoformat,
    Decimal: Decimal,
    UUID: UUID,
}
_hints = lru_cache(maxsize=1024)(get_type_hints)
# The arguments of the generic class that is being read.
_Bound = Mapping[Any, Any]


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


class Reader:
    """Builds typed values from plain ones."""

    def __init__(self) -> None:
        # Whether a union has turned a value into another that it would also have taken as it was.
        self.has_guessed = False

    def read(self, model: Any, plain: Any, path: str = "value") -> Any:
        """Raises `ValueError` for a value of another type, and `TypeError` for an unknown model."""
        model = _unwrapped(model)
        kind, arguments = get_origin(model) or model, get_args(model)
        if kind in (Any, object):
            return plain
        if hasattr(kind, "model_validate_json"):
            # A strict model takes dates as text only from JSON.
            return kind.model_validate_json(json.dumps(self._as_input(model, plain)))
        if kind in (Union, UnionType):
            if best := self._best(arguments, plain, path):
                return best[1]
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
        elif kind in (list, tuple, Sequence) or _is_named_tuple(kind):
            if isinstance(plain, list):
                return self._from_list(model, plain, path)
        elif kind in (dict, Mapping) or _is_record(kind):
            if isinstance(plain, dict):
                return self._from_dict(model, plain, path)
        elif isinstance(kind, type) and issubclass(kind, Enum):
            return kind(plain)
        else:
            return _adapter(model).validate_json(json.dumps(self._as_input(model, plain)))
        raise ValueError(f"{path} is not a valid {getattr(model, '__name__', model)}")

    def _best(self, options: Sequence[Any], plain: Any, path: str) -> tuple[Any, Any] | None:
        """The first member of a union that loses and adds the least, and its value."""
        fitting: list[tuple[Any, Any]] = []
        for option in options:
            # A later member of an unknown type need not be read.
            with suppress(ValueError, *([TypeError] if fitting else [])):
                fitting.append((option, self.read(option, plain, path)))
        if len(fitting) < 2:
            return fitting[0] if fitting else None
        best = min(fitting, key=lambda one: _distance(plain, _written(one[1])))
        self.has_guessed |= best[1] != plain and any(value == plain for _, value in fitting)
        return best

    def _from_list(self, model: Any, plain: list[Any], path: str) -> Any:
        kind, models = get_origin(model) or model, _item_models(model, len(plain))
        is_short = len(plain) < len(models) - len(getattr(kind, "_field_defaults", ()))
        if is_short or len(plain) > len(models):
            raise ValueError(f"{path} has {len(plain)} items, not {len(models)}")
        items = [self.read(models[at], item, f"{path}[{at}]") for at, item in enumerate(plain)]
        if _is_named_tuple(kind):
            return kind(*items)
        return tuple(items) if kind is tuple else items

    def _from_dict(self, model: Any, plain: dict[str, Any], path: str) -> Any:
        kind = get_origin(model) or model
        if kind in (dict, Mapping):
            keys, items = get_args(model) or (Any, Any)
            return {
                self._from_key(keys, key, path): self.read(items, item, path)
                for key, item in plain.items()
            }
        hints = _field_models(model)
        names = list(hints)
        if not is_typeddict(kind):
            given = [field for field in fields(kind) if field.init]
            names = [field.name for field in given]
            for field in given:
                if field.name not in plain and field.default is field.default_factory is MISSING:
                    raise ValueError(f"{path}.{field.name} is missing")
        # Unknown fields are ignored, so that a newer version of the application can add some.
        found = (name for name in names if name in plain)
        return kind(**{one: self.read(hints[one], plain[one], f"{path}.{one}") for one in found})

    def _from_key(self, model: Any, key: str, path: str) -> Any:
        """The `json` module writes numbers, booleans and `None` as text if they are keys."""
        try:
            return self.read(model, key, path)
        except ValueError:
            return int(key) if model is int else self.read(model, json.loads(key), path)

    def _as_input(self, model: Any, plain: Any) -> Any:
        """Moves the fields of Pydantic's classes from where it wrote them to where it reads."""
        model = _unwrapped(model)
        kind, arguments = get_origin(model) or model, get_args(model)
        if not isinstance(plain, dict | list) or not plain:
            return plain
        if kind in (Union, UnionType):
            inputs = [self._as_input(option, plain) for option in arguments]
            if all(one == plain for one in inputs):
                return plain
            best = self._best(arguments, plain, "")
            return self._as_input(best[0], plain) if best else plain
        if getattr(kind, "__pydantic_root_model__", False):
            return self._as_input(pydantic_fields(kind)["root"].annotation, plain)
        if isinstance(plain, list):
            models = _item_models(model, len(plain))
            return [*map(self._as_input, models, plain), *plain[len(models) :]]
        if pydantic_fields(kind):
            return self._renamed(kind, plain)
        if _is_record(kind):
            hints = _field_models(model)
            return {name: self._as_input(hints.get(name), item) for name, item in plain.items()}
        items = arguments[1] if len(arguments) == 2 else Any
        return {name: self._as_input(items, item) for name, item in plain.items()}

    def _renamed(self, kind: type, plain: dict[str, Any]) -> Any:
        rest, moved = dict(plain), []
        for name, field in pydantic_fields(kind).items():
            stored = next((one for one in stored_names(kind, name, field) if one in plain), None)
            if stored is not None:
                rest.pop(stored, None)
                value = self._as_input(field.annotation, plain[stored])
                moved.append((input_path(kind, name, field), value))
        for path, value in moved:
            rest = placed(rest, path, value)
        return rest


def _unwrapped(model: Any) -> Any:
    """The type behind a `NewType`, an alias or `Annotated`."""
    while True:
        if get_origin(model) is Annotated:
            model = get_args(model)[0]
        elif hasattr(model, "__supertype__"):
            model = model.__supertype__
        elif type(model).__name__ == "TypeAliasType":
            model = model.__value__
        elif isinstance(model, TypeVar):
            model = model.__bound__ or Any
        else:
            return NoneType if model is None else model


def _is_named_tuple(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, tuple) and hasattr(kind, "_fields")


def _is_record(kind: Any) -> bool:
    return is_typeddict(kind) or (is_dataclass(kind) and not pydantic_fields(kind))


def _item_models(model: Any, count: int) -> Sequence[Any]:
    kind, arguments = get_origin(model) or model, get_args(model)
    if _is_named_tuple(kind):
        hints = _field_models(model)
        return [hints.get(name, Any) for name in kind._fields]
    if kind is tuple and arguments and ... not in arguments:
        return arguments
    return (arguments or (Any,))[:1] * count


def _field_models(model: Any) -> Mapping[str, Any]:
    """The annotations of a class, with its type arguments and those of its bases filled in."""
    kind = get_origin(model) or model
    bound: dict[Any, Any] = {}
    bases = (base for one in kind.__mro__ for base in vars(one).get("__orig_bases__", ()))
    for generic in (model, *bases):
        parameters = getattr(get_origin(generic), "__parameters__", ())
        for parameter, argument in zip(parameters, get_args(generic), strict=False):
            bound.setdefault(parameter, _filled(argument, bound))
    hints = _hints(kind)
    return {name: _filled(hint, bound) for name, hint in hints.items()} if bound else hints


def _filled(model: Any, bound: _Bound) -> Any:
    if isinstance(model, TypeVar):
        return bound.get(model, model)
    parameters = getattr(model, "__parameters__", ()) if get_origin(model) else ()
    return model[tuple(bound.get(one, one) for one in parameters)] if parameters else model


def _new_adapter(model: Any) -> Any:
    try:
        return import_module("pydantic").TypeAdapter(model)
    except (ImportError, AttributeError, TypeError, RuntimeError) as error:
        raise TypeError(f"cannot read {model!r}: use a Pydantic model for this type") from error


_adapter = lru_cache(maxsize=1024)(_new_adapter)


def _written(value: Any) -> Any:
    try:
        return json.loads(json.dumps(value, default=to_plain))
    except (TypeError, ValueError):
        return None


def _distance(stored: Any, written: Any) -> int:
    """Weighs the fields that reading has lost far above those that it has added or changed."""
    if isinstance(stored, dict) and isinstance(written, dict):
        shared = sum(_distance(stored[name], written[name]) for name in stored.keys() & written)
        return 1000 * len(stored.keys() - written) + len(written.keys() - stored) + shared
    if isinstance(stored, list) and isinstance(written, list):
        return sum(map(_distance, stored, written)) + abs(len(stored) - len(written))
    # Text differs in harmless ways, such as `Z` and `+00:00`.
    return int(type(stored) is not type(written))
