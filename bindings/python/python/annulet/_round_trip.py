"""Checks that a result comes back from JSON as it was."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import fields, is_dataclass
from typing import Any

from ._aliases import pydantic_fields
from ._codec import decode_json, encode_json
from ._models import Reader


class Lossy(Exception):
    """A result does not survive JSON. The text has none of its values."""


def encode_checked(result: Any, model: Callable[[], Any]) -> str:
    """`model` resolves the annotation, which can fail too."""
    reader = Reader()
    try:
        text = encode_json(result)
        data = text.encode()
    except Exception as error:
        raise Lossy(f"its result cannot be written as JSON ({type(error).__name__})") from error
    try:
        read = decode_json(data, model(), reader)
    except Exception as error:
        why = f"its result cannot be read as its return annotation ({type(error).__name__})"
        raise Lossy(why) from error
    if path := _difference(result, read, "result", not reader.has_guessed):
        raise Lossy(f"{path} does not survive JSON: see docs/json.md, and its return annotation")
    return text


def _difference(own: Any, read: Any, path: str, may_convert: bool) -> str | None:
    """The first part that has changed. With `may_convert`, plain values may become typed ones."""
    pairs: Iterable[tuple[Any, Any, str]]
    if type(own) in (list, tuple) and type(read) in (list, tuple):
        pairs = [(one, other, f"{path}[]") for one, other in zip(own, read, strict=False)]
        if len(own) != len(read):
            return path
    elif _class(own) is not _class(read):
        if type(own) is dict and may_convert and (built := _fields(read)):
            # The model's validators may change plain values, but nested models must survive.
            nested = [one for one in built if one in own and type(own[one]) is type(built[one])]
            pairs = [(own[one], built[one], f"{path}.{one}") for one in nested if _fields(own[one])]
        else:
            is_plain = type(own) in (dict, list, tuple, str, int, float)
            # The key of a dictionary turns into text, although no annotation asks for that.
            return None if may_convert and is_plain and type(read) is not str else path
    elif isinstance(own, dict):
        pairs = [(list(own), list(read), f"a key of {path}")]
        pairs += [(list(own.values()), list(read.values()), path)]
    elif isinstance(own, list | tuple):
        pairs = [(list(own), list(read), path)]
    elif parts := _fields(own):
        found = _fields(read)
        pairs = [(value, found.get(name), f"{path}.{name}") for name, value in parts.items()]
        # Pydantic has made its conversions already.
        may_convert &= not pydantic_fields(type(own))
    else:
        return None if own == read else path
    differences = (_difference(one, other, at, may_convert) for one, other, at in pairs)
    return next(filter(None, differences), None)


def _class(value: Any) -> Any:
    """Pydantic makes a class for each type argument of a generic model."""
    generic = getattr(type(value), "__pydantic_generic_metadata__", {})
    return generic.get("origin") or type(value)


def _fields(value: Any) -> dict[str, Any]:
    """The state of a dataclass or a model. Other values have none."""
    names = list(pydantic_fields(type(value)))
    if is_dataclass(type(value)):
        names = [field.name for field in fields(value)]
    elif names:
        names += ["__pydantic_extra__", "__pydantic_private__"]
    return {name: getattr(value, name, None) for name in names}
