"""Seeded, generated models and dataclasses come back from JSON as they were."""
# mypy: ignore-errors

import random
import sys
from dataclasses import dataclass, make_dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Generic, NamedTuple, NewType, TypeVar

import annulet
import pydantic
import pytest
from annulet._codec import encode_json
from annulet._round_trip import encode_checked
from pydantic import AliasChoices, AliasPath, Field

T = TypeVar("T")
Color = Enum("Color", {"RED": "red", "BLUE": 2})
LEAVES = [
    (int, 7),
    (NewType("Id", int), 8),
    (bool, True),
    (float, 0.5),
    (str, "é"),
    (date, date(2027, 1, 2)),
    (Decimal, Decimal("1.10")),
    (Color, Color.BLUE),
]


@dataclass
class Box(Generic[T]):
    item: T


def aliases(rng, name):
    return rng.choice(
        [
            {},
            {"alias": name.upper()},
            {"serialization_alias": name.upper()},
            {"validation_alias": name.upper()},
            {"validation_alias": AliasChoices(f"{name}1", name), "serialization_alias": f"{name}2"},
            {"validation_alias": AliasPath(f"{name}_rows", 1, "cell")},
        ]
    )


def record(rng, depth, with_pydantic, like=None):
    """A class and an instance. It has the fields of `like`, and at least one more."""
    parts = dict(like or {})
    for _ in range(rng.randint(1, 2)):
        name = f"f{rng.randrange(10**9)}"
        parts[name] = (*generate(rng, depth, with_pydantic), aliases(rng, name))
    values = {name: value for name, (_, value, _) in parts.items()}
    if with_pydantic and (like or rng.random() < 0.7):
        fields = {name: (kind, Field(**named)) for name, (kind, _, named) in parts.items()}
        config = {"extra": rng.choice(["ignore", "forbid"])}
        model = pydantic.create_model("Model", __config__=config, **fields)
        return model, model.model_validate(values, by_alias=False, by_name=True), parts
    model = make_dataclass("Data", [(name, kind) for name, (kind, *_) in parts.items()])
    return model, model(**values), None if with_pydantic else parts


def generate(rng, depth, with_pydantic):
    """A type and a value of it."""
    if depth == 0:
        return rng.choice(LEAVES)
    if rng.random() < 0.5:
        small, value, parts = record(rng, depth - 1, with_pydantic)
        if not parts or rng.random() < 0.5:
            return small, value
        large, other, _ = record(rng, depth - 1, with_pydantic, parts)
        return rng.choice([small | large, large | small]), rng.choice([value, other])
    kind, value = generate(rng, depth - 1, with_pydantic)
    pair = NamedTuple("Pair", [("left", kind), ("right", int)])  # noqa: UP014
    return rng.choice(
        [
            (list[kind], [value, value]),
            (tuple[int, kind], (1, value)),
            (dict[int, kind], {1: value}),
            (kind | None, value),
            (pair, pair(value, 1)),
            (Box[kind], Box(value)),
        ]
    )


@pytest.mark.parametrize("with_pydantic", [True, False])
def test_a_generated_value_is_read_as_it_was_written(with_pydantic, monkeypatch):
    if not with_pydantic:
        monkeypatch.setitem(sys.modules, "pydantic", None)
    for seed in range(150):
        model, value = generate(random.Random(seed), 3, with_pydantic)
        entry = annulet.Entry(encode_json(value).encode(), [], True, b"", "", None)
        assert repr(entry.json(model)) == repr(value), seed
        assert encode_checked(value, lambda model=model: model) == entry.text(), seed


def test_stored_json_keeps_its_aliases_and_the_input_form_is_still_read():
    fields = {"is_blocked": (bool, Field(False, serialization_alias="isBlocked"))}
    account = pydantic.create_model("Account", **fields)
    assert encode_json(account(is_blocked=True)) == '{"isBlocked":true}'
    assert annulet.Entry(b'{"is_blocked":true}', [], True, b"", "", None).json(account).is_blocked
