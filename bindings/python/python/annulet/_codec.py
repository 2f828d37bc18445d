"""Values as UTF-8 text and as JSON."""

from __future__ import annotations

import json
from typing import Any

from ._errors import InvalidInput
from ._models import Reader, to_plain

_ENCODER = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=to_plain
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
