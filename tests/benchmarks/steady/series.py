"""The samples of one run, and the figures that follow from them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import mean, median
from typing import TypeVar

WINDOW_SECONDS = 5
# A series is level if its mean in the last quarter is at most this multiple of the median of
# the earlier quarters' means, which one early peak cannot raise.
# A peak would depend on whether a sample falls into a compaction, and a single earlier quarter on
# the phase of the purge, which makes disk use swing by a fifth every two minutes.
GROWTH_MAX = 1.1

T = TypeVar("T")


@dataclass(frozen=True)
class Sample:
    """The state of a store. Sizes are bytes on the node that has the most."""

    seconds: float
    # It grows in proportion to the puts.
    progress: float
    disk: int
    memory: int
    # What the node has passed to the kernel for its files and sockets, since its start.
    written: int


@dataclass(frozen=True)
class Run:
    """One load on one store, with a sample each second."""

    samples: Sequence[Sample]
    puts: int
    errors: int
    stall_seconds: float | None = None
    delay_seconds: float | None = None

    def rates(self) -> list[tuple[float, float]]:
        """The end of each window, and its puts a second."""
        scale = self.puts / max(self.samples[-1].progress - self.samples[0].progress, 1)
        return [
            (end.seconds, (end.progress - start.progress) * scale / (end.seconds - start.seconds))
            for start, end in pairwise(self.samples[::WINDOW_SECONDS])
        ]

    def rate(self) -> float:
        """The puts a second in the last third."""
        return mean(rate for _, rate in last_third(self.rates()))

    def worst_share(self) -> float:
        """The slowest window against the mean. The first may begin before the load does."""
        rates = [rate for _, rate in self.rates()[1:]]
        return min(rates) / mean(rates)

    def peak_disk(self) -> int:
        """The most disk in the last third."""
        return max(sample.disk for sample in last_third(self.samples))

    def peak_memory(self) -> int:
        return max(sample.memory for sample in self.samples)

    def written_per_put(self) -> float:
        return (self.samples[-1].written - self.samples[0].written) / self.puts


def last_third(values: Sequence[T]) -> Sequence[T]:
    return values[-max(len(values) // 3, 1) :]


def growth(values: Sequence[float]) -> float:
    """The mean of the last quarter against the median of the others."""
    quarter = max(len(values) // 4, 1)
    earlier = (values[-(back + 1) * quarter : -back * quarter] for back in (1, 2, 3))
    return mean(values[-quarter:]) / median(mean(part) for part in earlier if part)
