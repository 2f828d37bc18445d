"""The keys of memoized calls."""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta, timezone
from decimal import MAX_PREC, Context, Decimal
from enum import Enum
from inspect import Signature
from string import Formatter
from typing import Any
from urllib.parse import quote
from uuid import UUID

from ._store import stored_key

# Values of these types share a key with their own text, so that a key can be written by hand.
_PLAIN = (str, bytes, int, float, bool, type(None), UUID, date, datetime)
_COLLECTIONS = (list, tuple, set, frozenset)
# Precedes the text of any other value. UTF-8 has no such byte, so no string encodes to it.
_MARKER = "%FF"
# The formats that keep integers apart.
_INTEGER_FORMAT = re.compile(r"(\d*[bdoxX])?")
# The texts that cannot separate two fields, because escaping a value could produce them.
_NO_SEPARATOR = re.compile(r"(%[\w.~%-]*)?", re.ASCII)


class NoKey(Exception):
    """The arguments give no key that identifies them. The text has no argument's value."""


class KeyTemplate:
    """A format string over the parameters of a function."""

    def __init__(self, template: str, signature: Signature) -> None:
        self._signature = signature
        # The text before, between and after the fields.
        self._texts = [""]
        self._fields: list[tuple[str, str, str | None]] = []
        for text, field, spec, conversion in Formatter().parse(template):
            self._texts[-1] += text
            if field is None:
                continue
            if _parameter(field) not in signature.parameters:
                raise ValueError(f"the key names {{{field}}}, which is not a parameter")
            if not _INTEGER_FORMAT.fullmatch(spec or ""):
                raise ValueError(
                    f"the format of {{{field}:{spec}}} can give different arguments one key: "
                    f"write {{{field}}}, and round or shorten the argument before the call"
                )
            if self._fields and _NO_SEPARATOR.fullmatch(self._texts[-1]):
                raise ValueError(f"the key does not show where {{{field}}} starts: put `:` there")
            self._fields.append((field, spec or "", conversion))
            self._texts.append("")

    @property
    def shared_start(self) -> str:
        """The text that different keys start with. A template without fields has only one key."""
        return self._texts[0] if self._fields else ""

    def key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """The key of a call. Raises `NoKey` if the call cannot be cached."""
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        texts = []
        for field, spec, conversion in self._fields:
            try:
                value = Formatter().get_field(field, (), bound.arguments)[0]
                kind = unlisted_type(value)
                if kind is None and (not spec or isinstance(value, int)):
                    texts.append(_text(value, spec, conversion))
                    continue
            except Exception as error:
                raise NoKey(f"formatting {{{field}}} raised {type(error).__name__}") from error
            raise NoKey(
                f"{{{field}}} has a type that the key cannot identify "
                f"({(kind or type(value)).__name__}): "
                f"pass a plain value, or name a field that has one, such as {{{field}.id}}"
            )
        return self._join(texts)

    def key_to_delete(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Needs only the arguments that the key names, and takes any type."""
        bound = self._signature.bind_partial(*args, **kwargs)
        bound.apply_defaults()
        texts = []
        for field, spec, conversion in self._fields:
            if _parameter(field) not in bound.arguments:
                raise TypeError(f"missing the argument {_parameter(field)!r}, which the key names")
            value = Formatter().get_field(field, (), bound.arguments)[0]
            texts.append(_text(value, spec, conversion))
        return self._join(texts)

    def _join(self, fields: list[tuple[str, str]]) -> bytes:
        key = self._texts[0]
        for number, (marker, text) in enumerate(fields, 1):
            encoded, after = marker + _quote(text), self._texts[number]
            # A field ends where the separator first occurs.
            if number < len(fields) and (encoded + after).find(after) < len(encoded):
                encoded = marker + f"%{ord(after[0]):02X}".join(map(_quote, text.split(after[0])))
            key += encoded + after
        return stored_key(b"", key)


def _parameter(field: str) -> str:
    return re.split(r"[.\[]", field)[0]


def _quote(text: str) -> str:
    return quote(text, safe="", errors="surrogatepass")


def unlisted_type(value: Any) -> type | None:
    """The type of the value, or of an element, if its text may not identify it.

    A subclass is not listed, because it can have more state than its text shows.
    """
    kind = type(value)
    if kind is dict or kind in _COLLECTIONS:
        kinds = map(unlisted_type, value.items() if kind is dict else value)
        return next((one for one in kinds if one is not None), None)
    if kind is time:
        return None if value.tzinfo is None else kind
    is_listed = kind in _PLAIN or kind in (Decimal, timedelta) or isinstance(value, Enum)
    return None if is_listed else kind


def _text(value: Any, spec: str, conversion: str | None) -> tuple[str, str]:
    """The marker, if any, and the text of a field."""
    value = _normalized(value)
    if isinstance(value, str) and conversion in ("r", "a"):
        return "", Formatter().convert_field(value, conversion)
    if isinstance(value, (*_COLLECTIONS, dict, Decimal, Enum, time, timedelta)):
        return _MARKER, _literal(value)
    return _MARKER if isinstance(value, str) and value == "None" else "", format(value, spec)


def _literal(value: Any) -> str:
    """Like `repr`, but the same for equal values, and in every process."""
    value = _normalized(value)
    if isinstance(value, Enum):
        kind = type(value)
        # A combination of flags has no name of its own.
        member = value.name if value.name in kind.__members__ else _literal(value.value)
        # A process that `multiprocessing` has spawned renames the main module.
        module = kind.__module__.replace("__mp_main__", "__main__")
        return f"<{module}.{kind.__qualname__}.{member}>"
    if isinstance(value, dict):
        pairs = (f"{_literal(name)}:{_literal(item)}" for name, item in value.items())
        return "{" + ",".join(sorted(pairs)) + "}"
    if isinstance(value, set | frozenset):
        return "set(" + ",".join(sorted(map(_literal, value))) + ")"
    if isinstance(value, list | tuple):
        return ("[%s]" if isinstance(value, list) else "(%s)") % ",".join(map(_literal, value))
    return ascii(value)


def _normalized(value: Any) -> Any:
    """Equal values can differ in their sign, precision, time zone or fold."""
    if isinstance(value, Enum) and isinstance(value, str | int):
        return str.__str__(value) if isinstance(value, str) else int(value)
    if isinstance(value, datetime) and value.utcoffset() is not None:
        return value.astimezone(timezone.utc)
    if isinstance(value, datetime | time):
        return value.replace(fold=0)
    if type(value) is Decimal:
        return value.normalize(Context(prec=MAX_PREC)) if value else Decimal(0)
    return value + 0.0 if type(value) is float else value
