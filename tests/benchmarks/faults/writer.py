"""One blocking writer, which repeats each put until it succeeds."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median

from compare.processes import BenchError

VALUE = "v" * 100
RETRY_SECONDS = 0.01
WAIT_SECONDS_MAX = 120


class PutFailed(Exception):
    """One attempt has failed."""


@dataclass(frozen=True)
class Wait:
    # The longest time from the first attempt of a put to its acknowledgement.
    seconds: float
    # The reason of each failed attempt.
    failures: Sequence[str]


def write(
    put: Callable[[str], None],
    prefix: str,
    seconds: float,
    clock: Callable[[], float] = time.monotonic,
) -> Wait:
    """Puts new keys for the given time. The last put runs to its end."""
    longest, failures, end = 0.0, [], clock() + seconds
    for number in itertools.count():
        if (began := clock()) >= end:
            break
        while True:
            try:
                put(f"{prefix}{number}")
                break
            except PutFailed as error:
                if clock() > began + WAIT_SECONDS_MAX:
                    raise BenchError(f"a put failed for {WAIT_SECONDS_MAX} s: {error}") from error
                failures.append(str(error))
                time.sleep(RETRY_SECONDS)
        longest = max(longest, clock() - began)
    return Wait(longest, failures)


def describe(rounds: Sequence[Sequence[Wait]]) -> str:
    """The median and the range of the rounds. Each has a wait for every node that was tried."""
    worst = [max(wait.seconds for wait in waits) * 1000 for waits in rounds]
    text = f"{median(worst):,.0f} ms ({min(worst):,.0f} to {max(worst):,.0f})"
    failures = [failure for waits in rounds for wait in waits for failure in wait.failures]
    return f"{text}; {len(failures):,} attempts failed, first: {failures[0]}" if failures else text
