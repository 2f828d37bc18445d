"""Pydantic models and dataclasses as JSON values."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

import annulet.sync
import pytest
from pydantic import BaseModel, Field, SecretBytes, SecretStr, field_serializer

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


class Holder(BaseModel, extra="allow"):
    held: Any


class Account(BaseModel):
    api_key: SecretStr
    password: SecretStr = Field(default=SecretStr("unstored"), exclude=True)

    @field_serializer("api_key", when_used="json")
    def reveal(self, secret: SecretStr) -> str:
        return secret.get_secret_value()


def test_a_model_that_would_lose_contents_is_refused(profile: str) -> None:
    with annulet.sync.connect(profile=profile, timeout=30) as client:
        bucket = client.bucket("plain")
        account = Account(api_key=SecretStr("hunter2"))
        bucket.put_json("lossy", account)
        for lost in (SecretStr("hunter2"), SecretBytes(b"hunter2"), float("nan"), float("-inf")):
            nested = Holder(held={"a": [Holder(held=lost)]})
            for value in (
                Holder(held=lost),
                [nested],
                Holder.model_validate({"held": 1, "b": lost}),
            ):
                with pytest.raises(annulet.InvalidInput, match=r"a secret|no number") as refused:
                    bucket.put_json("lossy", value)
                assert "hunter2" not in str(refused.value)
        found = bucket.get("lossy")
        assert found and found.json(Account) == account


@pytest.mark.parametrize("end", ["Z", ".000Z", "+00:00"])
def test_dates_of_other_languages_are_read(end: str) -> None:
    assert entry(f'{{"placed":"2027-01-02T03:04:05{end}","new":1}}').json(Order) == Order(WHEN)


@pytest.mark.parametrize("model", [User, Order, list[int]])
@pytest.mark.parametrize("text", ["{}", "[true]", "null", '{"placed":5,"joinedAt":"soon"}', "{"])
def test_another_shape_is_invalid_input(model: type, text: str) -> None:
    with pytest.raises(annulet.InvalidInput):
        entry(text).json(model)
