"""Runs each cross-language conformance case as a test."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import annulet
import annulet.sync
import pytest
from conformance import Runner

CASES: list[dict[str, Any]] = json.loads(
    (Path(__file__).parents[3] / "tests/conformance/cases.json").read_text()
)["cases"]
NUMBERED = pytest.mark.parametrize("number", range(len(CASES)), ids=[c["name"] for c in CASES])

Run = tuple[Any, Runner]


def running(testbed: dict[str, Any], name: str, module: Any) -> Iterator[Run]:
    # `asyncio.Runner` came with Python 3.11.
    loop = asyncio.new_event_loop()
    runner = Runner(testbed, name, module)
    yield loop, runner
    loop.run_until_complete(runner.close())
    loop.close()


@pytest.fixture(scope="module")
def for_asyncio(testbed: dict[str, Any]) -> Iterator[Run]:
    yield from running(testbed, "python", annulet)


@pytest.fixture(scope="module")
def blocking(testbed: dict[str, Any]) -> Iterator[Run]:
    # The last case kills a server. The async run has killed its own, so this run uses the spare.
    spare = {
        kind: {**testbed[kind], "doomed": testbed[kind]["spare"]}
        for kind in ("profiles", "servers")
    }
    yield from running({**testbed, **spare}, "python-sync", annulet.sync)


@NUMBERED
def test_async(for_asyncio: Run, number: int) -> None:
    loop, runner = for_asyncio
    loop.run_until_complete(runner.run_case(number, CASES[number]))


@NUMBERED
def test_sync(blocking: Run, number: int) -> None:
    loop, runner = blocking
    loop.run_until_complete(runner.run_case(number, CASES[number]))
