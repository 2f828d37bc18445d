"""Pydantic models and dataclasses as JSON values."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timezone
from decimal import Decimal
from uuid import UUID

import annulet.sync
import pytest
from pydantic import BaseModel, Field

WHEN = datetime(2027, 1, 2, 3, 4, 5, tzinfo=timezone.utc)


class User(BaseModel, strict=True):
    joined: datetime = Field(alias="joinedAt")


@dataclass
class Order:
    placed: datetime
    user: User | None = None
    lines: dict[int, tuple[UUID, Decimal]] = field(default_factory=dict)


def entry(text: str) -> annulet.Entry:
    return annulet.Entry(text.encode(), [], True, b"", "", None)


def test_a_model_is_read_as_it_was_stored(profile: str) -> None:
    user = User(joinedAt=WHEN)
    with annulet.sync.connect(profile=profile, timeout=30) as client:
        for value in (user, Order(WHEN), Order(WHEN, user, {1: (UUID(int=7), Decimal("1.10"))})):
            client.bucket("plain").put_json("model", value)
            found = client.bucket("plain").get("model")
            assert found and found.json(type(value)) == value


@pytest.mark.parametrize("end", ["Z", ".000Z", "+00:00"])
def test_dates_of_other_languages_are_read(end: str) -> None:
    assert entry(f'{{"placed":"2027-01-02T03:04:05{end}","new":1}}').json(Order) == Order(WHEN)


@pytest.mark.parametrize("model", [User, Order, list[int]])
@pytest.mark.parametrize("text", ["{}", "[true]", "null", '{"placed":5,"joinedAt":"soon"}', "{"])
def test_another_shape_is_invalid_input(model: type, text: str) -> None:
    with pytest.raises(annulet.InvalidInput):
        entry(text).json(model)
