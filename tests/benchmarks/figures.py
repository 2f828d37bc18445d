"""Runs the cases of a benchmark, and compares their results with targets."""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from harness import Build


@dataclass(frozen=True)
class Figure:
    """A result and its target."""

    text: str
    target: str
    met: bool


Case = Callable[[Build, float], Iterator[Figure]]


def run_cases(
    cases: dict[str, Case], description: str | None, optional: Collection[str] = ()
) -> int:
    """Runs the cases that the command line names. Returns 1 if a target is missed."""
    usual = [name for name in cases if name not in optional]
    default = " except ".join(["all", *optional])
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("cases", nargs="*", help=f"of {', '.join(cases)}; by default {default}")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the size of each case")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(cases):
        parser.error(f"unknown case {unknown.pop()}; choose from {', '.join(cases)}")
    if not 0.001 <= options.scale <= 10:
        parser.error("--scale must be between 0.001 and 10")
    missed = False
    for name in options.cases or usual:
        print(name)
        for figure in cases[name](Build.current(), options.scale):
            verdict = "met" if figure.met else "MISSED"
            # Fixed costs dominate a smaller run.
            judged = options.scale >= 1
            print(f"{figure.text} (target: {figure.target}; {verdict if judged else 'not judged'})")
            missed |= judged and not figure.met
    return int(missed)


def spread(ratios: list[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
