"""The calls that are timed, and their inputs."""

from __future__ import annotations

import random
import string
from dataclasses import dataclass
from typing import TypedDict

MODES = ("lww", "strong", "siblings")
KIB = 1 << 10
MIB = 1 << 20
BUCKET_KEYS = 20_000
GROUP_KEYS = 5
# A turn makes as many calls as these limits allow.
TURN_CALLS_MAX = 100
TURN_KEYS_MAX = 5_000
TURN_BYTES_MAX = 12 * MIB


class Input(TypedDict):
    """The arguments of one call. A scan must return these keys, whose prefix it is given."""

    keys: list[str]
    prefix: str
    bytes: int


@dataclass(frozen=True)
class Data:
    """The keys of one bucket in each mode, and of one Valkey database."""

    name: str
    # The keys that are loaded once.
    keys: int = 0
    value_bytes: int = 100
    is_grouped: bool = False


SMALL = Data("small", BUCKET_KEYS)
MEDIUM = Data("medium", 200, 10 * KIB)
LARGE = Data("large", 4, 4 * MIB)
GROUPS = Data("groups", BUCKET_KEYS, is_grouped=True)
# Calls write new keys into it.
NEW = Data("new")
# It is created again for each turn, because deleted keys slow down a scan.
FRESH = Data("fresh")
DATA = (SMALL, MEDIUM, LARGE, GROUPS, NEW, FRESH)


@dataclass(frozen=True)
class Row:
    call: str
    data: Data
    keys: int = 1
    # Of the values that it writes. 0: those of its data.
    written_bytes: int = 0
    modes: tuple[str, ...] = MODES
    # Its keys are new, and are written before each turn.
    needs_values: bool = False

    @property
    def value_bytes(self) -> int:
        return self.written_bytes or self.data.value_bytes

    def __str__(self) -> str:
        size = self.value_bytes
        unit, name = next(u for u in ((MIB, "MiB"), (KIB, "KiB"), (1, "B")) if size >= u[0])
        return f"{self.call} {self.keys:,} x {size // unit} {name}"


ROWS = (
    *(Row("get", data) for data in (SMALL, MEDIUM, LARGE)),
    *(Row("multi_get", SMALL, keys) for keys in (10, 100, 1_000)),
    Row("multi_get", MEDIUM, 100),
    Row("exists", SMALL),
    Row("session_get", SMALL),
    Row("cached_get", SMALL, modes=("lww",)),
    Row("get_or_compute", SMALL, modes=("lww",)),
    Row("scan", SMALL, BUCKET_KEYS),
    Row("scan_entries", SMALL, BUCKET_KEYS),
    Row("scan_group", GROUPS, GROUP_KEYS),
    *(Row("put", NEW, 1, size) for size in (100, 10 * KIB, 4 * MIB)),
    *(Row("multi_put", NEW, keys) for keys in (10, 100, 1_000)),
    Row("multi_put", NEW, 100, 10 * KIB),
    Row("delete", NEW, needs_values=True),
    Row("multi_delete", NEW, 1_000, needs_values=True),
    Row("delete_prefix", FRESH, BUCKET_KEYS, needs_values=True),
    Row("touch", NEW, modes=("lww", "strong"), needs_values=True),
    Row("put_if_absent", NEW, modes=("strong",)),
    Row("update", NEW, modes=("strong",), needs_values=True),
    Row("increment", NEW, modes=("strong",)),
    Row("lock", NEW, modes=("strong",)),
)


def draw_name(rng: random.Random) -> str:
    return "".join(rng.choices(string.ascii_lowercase + string.digits, k=rng.randint(12, 28)))


def draw_size(rng: random.Random, value_bytes: int) -> int:
    return rng.randint(value_bytes * 3 // 4, value_bytes)


def draw_keys(rng: random.Random, data: Data, count: int) -> list[str]:
    if not data.is_grouped:
        return [f"k:{draw_name(rng)}" for _ in range(count)]
    owners = [draw_name(rng) for _ in range(max(count // GROUP_KEYS, 1))]
    return [f"{owner}/{draw_name(rng)}" for owner in owners for _ in range(GROUP_KEYS)]


def draw_inputs(rng: random.Random, row: Row, stored: list[str], scale: float) -> list[Input]:
    """The inputs of one turn. `stored` has the keys of the row's data."""
    keys = round(row.keys * scale) if row.keys == BUCKET_KEYS else row.keys
    limits = (TURN_KEYS_MAX // row.keys, TURN_BYTES_MAX // (row.keys * row.value_bytes))
    calls = max(round(min(TURN_CALLS_MAX, *limits) * min(scale, 1)), 1)

    def draw() -> Input:
        prefix = "k:"
        if row.data.is_grouped:
            first = rng.randrange(0, len(stored), GROUP_KEYS)
            chosen = stored[first : first + GROUP_KEYS]
            prefix = chosen[0].partition("/")[0] + "/"
        elif row.keys == row.data.keys:
            chosen = stored
        elif stored:
            chosen = rng.sample(stored, min(keys, len(stored)))
        else:
            chosen = draw_keys(rng, row.data, keys)
        return {"keys": chosen, "prefix": prefix, "bytes": draw_size(rng, row.value_bytes)}

    # Only the first read of a near cache is a miss.
    return [draw()] * calls if row.call == "cached_get" else [draw() for _ in range(calls)]
