"""The command line. The defaults come from the variables of `make bench`."""

from __future__ import annotations

import argparse
import os
import re
import sysconfig
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import ROOT

PEERS = ("etcd", "valkey", "kvrocks")
SUITES = ("blocking", "basic", "large-values", "large-data")


@dataclass(frozen=True)
class Settings:
    """The options that determine the measurements. They are stored with the results."""

    rounds: int
    seconds: int
    callers: int
    keys: int
    value_size: int
    scale: float
    connections: list[int]
    stores: list[str]
    suites: list[str]
    rows: str


def parse(arguments: list[str] | None = None) -> tuple[Settings, argparse.Namespace]:
    parser = shared_parser("make bench", "Compares Annulet with etcd, Valkey and Kvrocks.")
    add(parser, "callers", integer(1, 65535), "256", "operations in flight")
    add(parser, "keys", integer(5, 1 << 31), "100000", "keys of the basic suite")
    add(parser, "value-size", integer(1, 1 << 20), "100", "bytes per value in the basic suite")
    add(parser, "scale", _scale, "1", "factor for the sizes of the large-data suite")
    add(parser, "connections", _counts, "1 4 16 64 256", "connection counts to probe")
    add(parser, "stores", _peers, " ".join(PEERS), "peers to compare with", may_be_empty=True)
    add(parser, "suites", words(SUITES), " ".join(SUITES), "groups of rows to run")
    add(parser, "rows", _pattern, "", "regular expression for 'CALLERS STORE OPERATION'")
    add(parser, "reuse-probes", integer(0, 1), "0", "1 reuses the probes of the last results")
    add(parser, "node-settings", _node_settings, "", "Annulet's settings, as 'NAME=VALUE ...'")
    installed = sysconfig.get_path("platlib", "venv", {"platbase": ROOT / "target/python/venv"})
    add(parser, "package-dir", _path, installed, "directory that has the Python package `annulet`")
    parser.add_argument("--list", action="store_true", help="print the selected rows and exit")
    parser.add_argument(
        "--report",
        action="store_true",
        help="print the tables and draw the chart from the last results, without measuring",
    )
    options = parser.parse_args(arguments)
    settings = Settings(**{name: getattr(options, name) for name in Settings.__annotations__})
    return settings, options


def shared_parser(
    program: str, description: str, rounds: int = 3, seconds: int = 5
) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=program, description=description)
    add(parser, "rounds", integer(1, 1000), str(rounds), "number of rounds")
    # Bash gives $SECONDS a meaning of its own, so the Makefile passes this one as a flag.
    parser.add_argument(
        "--seconds",
        type=integer(1, 3600),
        default=seconds,
        help=f"seconds per row and round (default: {seconds})",
    )
    add(parser, "bench-dir", _path, str(ROOT / "target"), "directory for the stores' data")
    add(parser, "bin-dir", _path, None, "directory of the programs, instead of the `dist` build")
    add(parser, "out-dir", _path, str(ROOT / "target/bench"), "directory for the results")
    return parser


def add(
    parser: argparse.ArgumentParser,
    name: str,
    kind: Callable[[str], Any],
    default: str | None,
    meaning: str,
    may_be_empty: bool = False,
) -> None:
    """Adds the option `--some-name`, which the variable SOME_NAME also sets."""
    variable = name.upper().replace("-", "_")
    value = os.environ.get(variable)
    is_set = value is not None if may_be_empty else bool(value)
    text = f"{meaning} (${variable}{f', default: {default}' if default else ''})"
    parser.add_argument(f"--{name}", type=kind, default=value if is_set else default, help=text)


def target_directory() -> Path:
    return Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()


def integer(least: int, most: int) -> Callable[[str], int]:
    def convert(text: str) -> int:
        if not text.isdecimal() or not least <= int(text) <= most:
            raise argparse.ArgumentTypeError(f"{text!r} is not an integer from {least} to {most}")
        return int(text)

    return convert


def words(known: tuple[str, ...]) -> Callable[[str], list[str]]:
    def convert(text: str) -> list[str]:
        for word in text.split():
            if word not in known:
                raise argparse.ArgumentTypeError(f"{word!r} is not one of {', '.join(known)}")
        return [word for word in known if word in text.split()]

    return convert


def _peers(text: str) -> list[str]:
    return words(PEERS)(re.sub(r"\bredis\b", "valkey", text))


def _counts(text: str) -> list[int]:
    if not text.split():
        raise argparse.ArgumentTypeError("give at least one connection count")
    return sorted(set(map(integer(1, 1024), text.split())))


def _node_settings(text: str) -> dict[str, str]:
    settings = {}
    for word in text.split():
        if not (found := re.fullmatch(r"([a-z0-9_.]+)=(.+)", word)):
            raise argparse.ArgumentTypeError(f"{word!r} is not like limits.write_shards=2")
        settings[found[1]] = found[2]
    return settings


def _scale(text: str) -> float:
    if not re.fullmatch(r"\d*\.?\d+", text) or not 0.0001 <= float(text) <= 100:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 0.0001 to 100")
    return float(text)


def _pattern(text: str) -> str:
    try:
        re.compile(text)
    except re.error as error:
        message = f"{text!r} is not a regular expression: {error}"
        raise argparse.ArgumentTypeError(message) from error
    return text


def _path(text: str) -> Path:
    return Path(text).resolve()
