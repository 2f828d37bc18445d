"""Pydantic writes a field under one alias, and may read it under another. This renames them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def pydantic_fields(kind: Any) -> Mapping[str, Any]:
    """The fields of a Pydantic model or dataclass. Other classes have none."""
    if not isinstance(kind, type) or not hasattr(kind, "__pydantic_validator__"):
        return {}
    return getattr(kind, "model_fields", None) or getattr(kind, "__pydantic_fields__", {})


def stored_names(kind: type, name: str, field: Any) -> list[str]:
    """The names under which a field may have been written."""
    # `to_plain` writes a dataclass without aliases, but a model that contains it uses them.
    bare = [] if hasattr(kind, "model_dump") else [name]
    return [field.serialization_alias or name, *bare]


def input_path(kind: type, name: str, field: Any) -> list[str | int]:
    """Where validation looks for a field first."""
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    alias = field.validation_alias if config.get("validate_by_alias", True) else None
    alias = getattr(alias, "choices", [alias])[0]
    return getattr(alias, "path", None) or [alias or name]


def placed(container: Any, path: list[str | int], value: Any) -> Any:
    """A copy of `container` that has a value at this path, unless it has one there already."""
    if not path:
        return value if container is None else container
    step, *rest = path
    if isinstance(step, str):
        items = container if isinstance(container, dict) else {}
        return {**items, step: placed(items.get(step), rest, value)}
    row = list(container) if isinstance(container, list) else []
    row += [None] * (max(step + 1, -step) - len(row))
    row[step] = placed(row[step], rest, value)
    return row
