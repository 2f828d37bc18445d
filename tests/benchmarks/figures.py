"""Runs the cases of a benchmark, and compares their results with targets."""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass

from harness import Build


@dataclass(frozen=True)
class Figure:
    """A result and its target."""

    text: str
    target: str
    met: bool
    # A miss is a wrong result, on any machine.
    is_required: bool = False


Case = Callable[[Build, float], Iterator[Figure]]


def run_cases(cases: dict[str, Case], description: str | None) -> int:
    """Runs the cases that the command line names. Returns 1 after a wrong result."""
    options = parse_cases(case_parser(cases, description), cases)
    is_wrong = False
    for name in options.cases:
        print(name)
        is_wrong |= report(cases[name](Build.current(), options.scale), options.scale)
    return int(is_wrong)


def case_parser(cases: Collection[str], description: str | None) -> argparse.ArgumentParser:
    meaning = f"of {', '.join(cases)}; by default all"
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("cases", nargs="*", default=list(cases), help=meaning)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the size of each case")
    return parser


def parse_cases(parser: argparse.ArgumentParser, cases: Collection[str]) -> argparse.Namespace:
    options = parser.parse_args()
    if unknown := set(options.cases) - set(cases):
        parser.error(f"unknown case {unknown.pop()}; choose from {', '.join(cases)}")
    if not 0.001 <= options.scale <= 10:
        parser.error("--scale must be between 0.001 and 10")
    return options


def report(figures: Iterable[Figure], scale: float = 1) -> bool:
    """Prints figures, and returns whether any is a wrong result."""
    is_wrong = False
    for figure in figures:
        if figure.is_required and not figure.met:
            is_wrong, verdict = True, "WRONG"
        elif scale < 1 and not figure.is_required:
            # Fixed costs dominate a smaller run.
            verdict = "not judged"
        else:
            verdict = "met" if figure.met else "MISSED"
        print(f"{figure.text} (target: {figure.target}; {verdict})")
    return is_wrong


def spread(ratios: list[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
