"""Apart from staleness, a memoized function behaves as it would without the cache."""

from __future__ import annotations

import asyncio
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, make_dataclass
from datetime import date
from itertools import count
from types import SimpleNamespace
from typing import Any

import annulet.sync
import pytest
from annulet.caching import invalidate, memoize
from pydantic import BaseModel, Field, SecretStr

URL = "annulet:///memoized?timeout_ms=30000"


@pytest.fixture(scope="module", autouse=True)
def pages(profile: str) -> Iterator[annulet.sync.Bucket]:
    with annulet.sync.connect(profile=profile, timeout=30) as admin:
        admin.create_bucket("memoized", cache=64 << 20)
        yield admin.bucket("memoized")
        admin.delete_bucket("memoized")


@dataclass
class Page:
    number: int


def test_memoize_keeps_types_and_separates_arguments(pages: annulet.sync.Bucket) -> None:
    numbers = count()

    @memoize(URL, "page:{a}:{b}", ttl=600)
    def blocking(a: str, b: str = "y:z") -> list[Page]:
        return [Page(next(numbers))]

    @memoize(pages, "page:{a}:{b}")
    async def awaitable(a: str, b: str) -> list[Page]:
        return [Page(next(numbers))]

    assert blocking("x") == blocking(b="y:z", a="x") == [Page(0)]
    assert asyncio.run(awaitable("x:y", "z")) == blocking("x:y", "z") == [Page(1)]
    invalidate(blocking, "x")
    asyncio.run(invalidate(awaitable, "x:y", "z"))
    assert blocking("x") + blocking("x:y", "z") == [Page(2), Page(3)]
    with pytest.raises(ValueError, match="not a parameter"):
        memoize(URL, "{c}")(blocking)


class Row:
    pass


class Named:
    def __str__(self) -> str:
        return "named"


@dataclass
class Box:
    item: Any


class Tenant(BaseModel):
    api_key: SecretStr


def counting(key: str) -> Callable[..., int]:
    numbers = count()
    return memoize(URL, uuid.uuid4().hex + key)(lambda user, db=None: next(numbers))


@pytest.mark.parametrize(
    ("key", "user"),
    [
        ("{user}", Row()),
        ("{user!r}", Named()),
        ("{user}", [1, {"a": Named()}]),
        ("{user}", Box(Row())),
        ("{user}", SimpleNamespace(row=Row())),
        ("{user!s}", SecretStr("a")),
        ("{user}", Tenant(api_key=SecretStr("a"))),
        ("{user.id}", None),
        ("{user}", Named()),
        ("{user}", Box(1)),
        ("{user}", type("Text", (str,), {})("a")),
        ("{user:d}", date(2027, 1, 2)),
    ],
)
def test_an_argument_without_an_identity_is_not_cached(
    key: str, user: Any, caplog: pytest.LogCaptureFixture
) -> None:
    function = counting(key)
    assert [function(user), function(user)] == [0, 1]
    assert caplog.text.count("{user.id}") == 1


@pytest.mark.parametrize(
    "user", [None, "<a at 0x12> ***", ["<a at 0x12>"], {"a": {1}}, "é" * 900, [7] * 2000]
)
def test_other_arguments_are_cached_and_invalidated(user: Any) -> None:
    function = counting("{user}")
    assert [function(user), function(user), function([user, 1] * (type(user) is list))] == [0, 0, 1]
    invalidate(function, user)
    assert function(user) == 2


def test_keys_stay_and_invalidation_needs_only_their_arguments(pages: annulet.sync.Bucket) -> None:
    @memoize(URL, "u:{number}")
    def load(number: int, db: object) -> int:
        return 1

    load(7, Row())
    assert pages.exists("u:7")
    invalidate(load, "7")
    assert not pages.exists("u:7")
    with pytest.raises(TypeError, match="number"):
        invalidate(load, db=None)


def test_the_log_names_the_type_of_an_element(caplog: pytest.LogCaptureFixture) -> None:
    @memoize(URL, "users:{users}")
    def total(users: list[Any]) -> int:
        return len(users)

    assert total([1, {"user": SimpleNamespace()}]) == 2
    assert "(SimpleNamespace)" in caplog.text


def test_invalidate_takes_any_type_and_raises_if_it_cannot_make_the_key() -> None:
    function = counting("{user.id}")
    assert function(SimpleNamespace(id="named")) == 0
    invalidate(function, SimpleNamespace(id=Named()))
    assert function(SimpleNamespace(id="named")) == 1
    with pytest.raises(AttributeError):
        invalidate(function, Row())


class Guest(BaseModel):
    name: str


class Member(Guest):
    is_blocked: bool = Field(False, serialization_alias="isBlocked")


def returning(model: Any, result: Any, key: str = "") -> tuple[Callable[[], Any], list[Any]]:
    calls: list[Any] = []

    def function() -> Any:
        calls.append(result)
        return result

    function.__annotations__["return"] = model
    return memoize(URL, key or uuid.uuid4().hex)(function), calls


@pytest.mark.parametrize(
    ("model", "result", "expected"),
    [
        (Guest | Member, Member(name="a", is_blocked=True), Member(name="a", is_blocked=True)),
        (Guest | None, {"name": "a", "other": 1}, Guest(name="a")),
        (Any, (1, {"a": (2.5,)}), [1, {"a": [2.5]}]),
        (list[date], ["2027-01-02"], [date(2027, 1, 2)]),
    ],
)
def test_a_result_is_cached_with_the_released_conversions(
    model: Any, result: Any, expected: Any
) -> None:
    function, calls = returning(model, result)
    assert (function(), function(), len(calls)) == (expected, expected, 1)


@pytest.mark.parametrize(
    ("model", "result", "why"),
    [
        (Tenant, Tenant(api_key=SecretStr("hunter2")), "cannot be written"),
        (dict, {1: "hunter2"}, "a key of result"),
        (Guest, Member(name="hunter2", is_blocked=False), "result does not survive"),
        (Any, [Box("hunter2")], "result[]"),
        (Any, defaultdict(list), "result does not survive"),
        (date | str, "2027-01-02", "result does not survive"),
        (Any, {"hunter2"}, "cannot be written"),
        (int, "hunter2", "cannot be read"),
        ("Undefined", 1, "NameError"),
        (str, "hunter2" * 2_500_000, "limit"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_result_that_would_change_is_returned_and_not_stored(
    model: Any, result: Any, why: str, caplog: pytest.LogCaptureFixture
) -> None:
    function, calls = returning(model, result)
    assert function() is function() is result
    assert len(calls) == 2
    assert len(caplog.records) == 1
    assert why in caplog.text
    assert "hunter2" not in caplog.text


def test_two_releases_survive_each_others_entries() -> None:
    old_user, new_user = (make_dataclass("User", [(name, str)]) for name in ("name", "email"))
    old, _ = returning(old_user, old_user("a"), "user")
    new, calls = returning(new_user, new_user("b"), "user")
    assert [old(), new(), new(), old()] == [old_user("a"), *calls * 2, old_user("a")]
