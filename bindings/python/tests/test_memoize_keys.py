"""Different arguments get different keys, and equal ones the same key in every process."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from inspect import signature
from itertools import product
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from annulet._keys import KeyTemplate

SIGNATURE = signature(lambda a, b=None, c=None: None)
PIECES = ["", "-", "_", ".", ":", "%", "2", "D", "F", "N", "%2D", "%FF", "None", "é", "\ud800", "'"]
PLAIN = (str, bytes, int, float, bool, UUID, date, datetime)
NOON = datetime(2027, 1, 2, 12, tzinfo=timezone.utc)


class Order:
    Status = Enum("Status", "OPEN", qualname="Order.Status")


class Ticket:
    Status = Enum("Status", "OPEN", qualname="Ticket.Status")


class Right(Flag):
    READ = 1
    WRITE = 2


SCALARS = [
    *(None, True, False, 0, 2, -2, 22, 2.0, 0.1, b"2", b"", UUID(int=2), Decimal("0.1")),
    *(NOON, NOON.replace(tzinfo=None), NOON.date(), time(12), timedelta(hours=12)),
    *(Order.Status.OPEN, Ticket.Status.OPEN, Right(0), Right.READ, Right.READ | Right.WRITE),
]


def key(template: str, *arguments: Any) -> bytes:
    return KeyTemplate(template, SIGNATURE).key(arguments, {})


def text(draw: random.Random) -> str:
    return "".join(draw.choices(PIECES, k=draw.randrange(3)))


def value(draw: random.Random, depth: int = 2) -> Any:
    kind = draw.randrange(8 if depth else 3)
    if kind < 3:
        return draw.choice(SCALARS) if kind == 0 else text(draw)
    items = [value(draw, depth - 1 if kind < 5 else 0) for _ in range(draw.randrange(4))]
    if kind == 7:
        return {name: value(draw, depth - 1) for name in items}
    return [list, tuple, set, frozenset][kind - 3](items)


def may_share_a_key(one: Any, other: Any) -> bool:
    is_own_text = any(type(x) in PLAIN and str(x) == y for x, y in ((one, other), (other, one)))
    return bool(one == other or is_own_text)


def reordered(given: Any) -> Any:
    if isinstance(given, dict):
        return {name: reordered(given[name]) for name in reversed(given)}
    if isinstance(given, set | frozenset):
        return type(given)(reversed(list(given)))
    return type(given)(map(reordered, given)) if isinstance(given, list | tuple) else given


@pytest.mark.parametrize("seed", range(40))
def test_only_equal_arguments_share_a_key_under_any_template(seed: int) -> None:
    draw = random.Random(seed)
    separators = [text(draw).lstrip("%") or "-" for _ in range(2)]
    a, b, c = (f"{{{name}{draw.choice(['', '', '!s', '!r', '!a'])}}}" for name in "abc")
    template = KeyTemplate(text(draw) + a + separators[0] + b + separators[1] + c, SIGNATURE)
    # Values that contain a separator, and values beside their own text.
    texts = ["", "2", *(x + one + y for one in separators for x, y in product(["", "2"], repeat=2))]
    others = [*SCALARS, *(value(draw) for _ in range(30))]
    others += [*map(str, others), *map(repr, others)]
    calls = [*product(texts, repeat=3), *((one, "", "") for one in others)]
    calls += [tuple(draw.choices(others, k=3)) for _ in range(200)]
    known: dict[bytes, tuple[Any, ...]] = {}
    for call in calls:
        found = template.key(call, {})
        assert all(map(may_share_a_key, known.setdefault(found, call), call)), found
        assert template.key_to_delete(reordered(call), {}) == found


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (0.0, -0.0),
        (Decimal("1.50"), Decimal("1.5")),
        (Decimal("-0.0"), Decimal(0)),
        (NOON, NOON.astimezone(timezone(timedelta(hours=2)))),
        (time(1), time(1, fold=1)),
        (Enum("Status", {"OPEN": "open"}, type=str).OPEN, "open"),  # type: ignore[attr-defined]
    ],
)
def test_equal_values_that_print_differently_share_a_key(one: Any, other: Any) -> None:
    assert key("{a}:{b}", one, [one]) == key("{a}:{b}", other, [other])


def sample() -> str:
    draw = random.Random(0)
    return str([key("{a}", value(draw)) for _ in range(300)])


def test_every_process_makes_the_same_keys() -> None:
    program = [sys.executable, "-c", "from test_memoize_keys import sample; print(sample())"]
    for seed in "12":
        env = {**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": str(Path(__file__).parent)}
        assert subprocess.check_output(program, env=env, text=True).strip() == sample()


@pytest.mark.parametrize(
    ("template", "arguments", "expected"),
    [
        ("user:{a}/{b}", [7, "a b:c-d"], "user:7/a%20b%3Ac-d"),
        ("{a}-{b}", ["x", "y-z"], "x-y-z"),
        ("{a}-{b}", ["x-y", "z"], "x%2Dy-z"),
        ("{a}_of_{b}", ["x_y", None], "x_y_of_None"),
        ("{{{a:04d}}}:{b!r}", [7, "x"], "{0007}:%27x%27"),
        ("{a}:{b}", [NOON.date(), UUID(int=0)], f"2027-01-02:{UUID(int=0)}"),
    ],
)
def test_a_plain_key_can_be_written_by_hand(template: str, arguments: Any, expected: str) -> None:
    assert key(template, *arguments) == expected.encode()


@pytest.mark.parametrize(
    "template", ["{a}{b}", "{a}%2{b}", "{a:.2f}", "{a:%Y}", "{a:>5}", "{a:{b}}"]
)
def test_a_template_that_can_confuse_arguments_is_refused(template: str) -> None:
    with pytest.raises(ValueError, match=r"put `:` there|write \{a\}"):
        KeyTemplate(template, SIGNATURE)
