"""What an interface is, and how one that runs in this process is timed."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any

from calls.table import MIB, MODES, Input, Row

VALUES = os.urandom(4 * MIB)

# The seconds that one call took, and the number of keys that it found or changed.
Sample = tuple[float, int]
# Takes a handle of the bucket, the keys, their prefix and a value.
Call = Callable[[Any, list[str], str, bytes], int]


@dataclass(frozen=True)
class Interface:
    name: str
    calls: Collection[str]
    # Takes the call, the name of the bucket and the inputs.
    run: Callable[[str, str, list[Input]], list[Sample]]
    modes: Collection[str] = MODES
    # It stores keys and values in a form of its own, so it reads only what it has written.
    has_own_format: bool = False
    # Each call starts a process, and so does Valkey's.
    is_command: bool = False

    def supports(self, row: Row, mode: str) -> bool:
        is_too_long = self.is_command and row.keys > 1 and row.value_bytes > 100
        return row.call in self.calls and mode in self.modes and not is_too_long


def time_calls(call: Call, handle: object, inputs: list[Input]) -> list[Sample]:
    samples = []
    for one in inputs:
        keys, prefix, value = one["keys"], one["prefix"], VALUES[: one["bytes"]]
        began = time.perf_counter()
        count = call(handle, keys, prefix, value)
        samples.append((time.perf_counter() - began, count))
    return samples


def in_process(
    name: str, calls: Mapping[str, Call], open_bucket: Callable[[str], object], **options: Any
) -> Interface:
    def run(call: str, bucket: str, inputs: list[Input]) -> list[Sample]:
        return time_calls(calls[call], open_bucket(bucket), inputs)

    return Interface(name, calls, run, **options)


def count(result: object) -> int:
    """The number of keys that a call's result has found."""
    if isinstance(result, list):
        return len(result) - result.count(None)
    return result if isinstance(result, int) else int(result is not None)
