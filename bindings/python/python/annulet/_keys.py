"""The keys of memoized calls."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Mapping, Sized
from dataclasses import fields, is_dataclass
from inspect import Signature
from string import Formatter
from typing import Any
from urllib.parse import quote

from ._aliases import pydantic_fields
from ._store import stored_key

# A memory address, which Python reuses, or a masked secret.
_OPAQUE = re.compile(r" at 0x[0-9a-fA-F]+|\*{3}")


class NoKey(Exception):
    """The arguments give no key that identifies them. The text has no argument's value."""


class KeyTemplate:
    """A format string over the parameters of a function."""

    def __init__(self, template: str, signature: Signature) -> None:
        self._template = template
        self._signature = signature
        named = [field for _, field, _, _ in Formatter().parse(template) if field is not None]
        self._names = {field: re.split(r"[.\[]", field)[0] for field in named}
        for field, name in self._names.items():
            if name not in signature.parameters:
                raise ValueError(f"the key names {{{field}}}, which is not a parameter")

    def key(self, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_call: bool) -> bytes:
        """Unless `is_call`, only the arguments that the key names are needed."""
        bind = self._signature.bind if is_call else self._signature.bind_partial
        bound = bind(*args, **kwargs)
        bound.apply_defaults()
        for name in self._names.values():
            if name not in bound.arguments:
                raise TypeError(f"missing the argument {name!r}, which the key names")
        formatter = _KeyFormatter()
        try:
            return stored_key(b"", formatter.vformat(self._template, (), bound.arguments))
        except NoKey:
            raise
        except Exception as error:
            why = f"formatting {{{formatter.field}}} raised {type(error).__name__}"
            raise NoKey(why) from error


class _KeyFormatter(Formatter):
    """Escapes arguments, so that a `:` in one cannot make the key of another call."""

    field = ""

    def get_field(self, field_name: str, args: Any, kwargs: Any) -> Any:
        self.field = field_name
        return super().get_field(field_name, args, kwargs)

    def convert_field(self, value: Any, conversion: str | None) -> Any:
        converted = super().convert_field(value, conversion)
        return converted if conversion is None else self._checked(value, converted)

    def format_field(self, value: Any, format_spec: str) -> str:
        text = self._checked(value, format(value, format_spec))
        return quote(text, safe="", errors="surrogatepass")

    def _checked(self, value: object, text: str) -> str:
        if _hides_identity(value, text):
            raise NoKey(
                f"the text of {{{self.field}}} does not identify it, as with a memory address or a "
                f"masked secret: name a field that does, such as {{{self.field}.id}}"
            )
        return text


def _hides_identity(value: object, text: str) -> bool:
    """Whether different values can have this text."""
    if type(value) in (str, bytes, int, float, bool, type(None)):
        return False
    parts = _parts(value)
    if parts is not None:
        shown = ((part, repr(part)) for part in parts)
        if any(_hides_identity(part, own) and own in text for part, own in shown):
            return True
        # What remains is the class's own text, without any that a user has typed.
        for part in parts if _OPAQUE.search(text) else ():
            text = text.replace(repr(part), "")
    elif isinstance(value, Sized) and not isinstance(value, str) and "..." in text:
        # Arrays and query sets leave items out.
        return True
    if isinstance(value, str) and str.__str__(value) in text:
        return False
    return bool(_OPAQUE.search(text)) or f"{id(value):x}" in text or str(id(value)) in text


def _parts(value: Any) -> Iterable[object] | None:
    if isinstance(value, Mapping):
        return [*value.keys(), *value.values()]
    if isinstance(value, list | tuple | set | frozenset | deque):
        return value
    if is_dataclass(type(value)):
        return [getattr(value, field.name, None) for field in fields(value) if field.repr]
    if names := pydantic_fields(type(value)):
        return [getattr(value, name, None) for name in names]
    return None
