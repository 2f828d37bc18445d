"""Tasks whose results come together go on in one callback of their loop, and notice nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

import annulet
import pytest
import uvloop
from loops import keep_until_read

CALLS = 50
NUMBER: ContextVar[int] = ContextVar("number")


class Counting(asyncio.SelectorEventLoop):
    """Counts what it is told to call."""

    calls = 0

    def call_soon(self, *args: Any, **options: Any) -> asyncio.Handle:  # type: ignore[override]
        self.calls += 1
        return super().call_soon(*args, **options)


async def together(
    client: annulet.Client, then: Callable[[int], Awaitable[None]]
) -> list[asyncio.Task[None]]:
    """Tasks that each get a key and then do this. Their results are there when the loop looks."""

    async def one(number: int) -> None:
        NUMBER.set(number)
        await client.bucket("plain").get(f"together/{number}")
        await then(number)

    before = client.statistics()["reads"]
    tasks = [asyncio.create_task(one(number)) for number in range(CALLS)]
    # They are begun in one turn, and let run in the next.
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    keep_until_read(client, before + CALLS)
    return tasks


@pytest.mark.parametrize("debugged", [False, True])
def test_the_loop_is_not_told_of_each_task_unless_it_is_debugged(
    profile: str, debugged: bool
) -> None:
    loop = Counting()
    loop.set_debug(debugged)

    async def main() -> None:
        all_there = asyncio.Event()
        there = []

        async def arrive(number: int) -> None:
            there.append(number)
            if len(there) == CALLS:
                all_there.set()

        async with annulet.connect(profile=profile, timeout=30) as client:
            await together(client, arrive)
            before = loop.calls
            await all_there.wait()
            assert (loop.calls - before >= CALLS) == debugged

    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_each_is_its_own_task_in_its_own_context_and_may_cancel_the_others(
    profile: str, run: Any
) -> None:
    async def main() -> None:
        tasks: list[asyncio.Task[None]] = []

        async def look(number: int) -> None:
            assert (NUMBER.get(), asyncio.current_task()) == (number, tasks[number])
            if sum(task.done() for task in tasks) == CALLS // 2:
                for other in tasks[:number] + tasks[number + 1 :]:
                    other.cancel()

        async with annulet.connect(profile=profile, timeout=30) as client:
            tasks += await together(client, look)
            await asyncio.wait(tasks, timeout=30)
            ended = [task.result() for task in tasks if not task.cancelled()]
            assert len(ended) == CALLS // 2 + 1

    run(main())


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_one_that_raises_through_the_loop_leaves_the_others_for_its_next_run(
    profile: str, new_loop: Any
) -> None:
    loop = new_loop()
    there: list[int] = []

    async def leave(number: int) -> None:
        there.append(number)
        if len(there) in (3, 7):
            raise SystemExit

    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            tasks = await together(client, leave)
            await asyncio.wait(tasks, timeout=30)
            assert sum(task.exception() is None for task in tasks) == CALLS - 2

    try:
        ended = loop.create_task(main())
        while not ended.done():
            with suppress(SystemExit):
                loop.run_until_complete(ended)
        ended.result()
    finally:
        loop.close()
