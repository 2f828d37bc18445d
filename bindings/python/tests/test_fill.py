"""`get_or_compute` under concurrency, and the Django backend that uses it."""

from __future__ import annotations

import asyncio
import math
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count
from threading import Event
from typing import Any

import annulet
import annulet.sync
import pytest
from annulet.django import AnnuletCache
from servers import stopped
from test_processes import PATIENCE

URL = "annulet:///filled?timeout_ms=30000"


@pytest.fixture(scope="module", autouse=True)
def pages(profile: str) -> Iterator[annulet.sync.Bucket]:
    with annulet.sync.connect(profile=profile, timeout=30) as admin:
        admin.create_bucket("filled", cache=64 << 20)
        yield admin.bucket("filled")
        admin.delete_bucket("filled")


def await_misses(clients: list[Any], misses: int) -> None:
    deadline = time.monotonic() + PATIENCE
    while sum(client.statistics()["fill_misses"] for client in clients) < misses:
        assert time.monotonic() < deadline
        time.sleep(0.005)


@pytest.mark.parametrize(("locks", "computations"), [(None, 4), ("strong", 1)])
def test_concurrent_misses_compute_once(locks: str | None, computations: int) -> None:
    key = uuid.uuid4().hex

    def compute() -> str:
        await_misses(clients, 40)
        return "page"

    def call(client: annulet.sync.Client) -> str:
        bucket = client.bucket("filled")
        return bucket.get_or_compute(key, compute, locks=locks, wait=PATIENCE).text()

    with ExitStack() as stack, ThreadPoolExecutor(40) as pool:
        clients = [stack.enter_context(annulet.sync.connect(URL)) for _ in range(4)]
        assert list(pool.map(call, clients * 10)) == ["page"] * 40
        assert sum(client.statistics()["fills"] for client in clients) <= computations
        reads = clients[0].statistics()["reads"]
        call(clients[0])
        assert clients[0].statistics()["reads"] == reads + 1


@pytest.mark.parametrize("end", ["deleted", "cancelled", "failed"])
def test_a_waiter_computes_again(pages: annulet.sync.Bucket, end: str) -> None:
    async def main() -> None:
        began, result = asyncio.Event(), asyncio.Future[str]()

        async def slow() -> str:
            began.set()
            return await result

        async with annulet.connect(URL) as client:
            bucket = client.bucket("filled")
            first = asyncio.create_task(bucket.get_or_compute(end, slow))
            await began.wait()
            pages.delete(end)
            calls = (bucket.get_or_compute(end, lambda: "new", wait=math.inf) for _ in range(20))
            waiters = asyncio.gather(*calls)
            await asyncio.to_thread(await_misses, [client], 21)
            if end == "deleted":
                result.set_result("old")
                assert (await first).text() == "old"
            elif end == "cancelled":
                first.cancel()
            else:
                result.set_exception(KeyError())
                with pytest.raises(KeyError):
                    await first
            assert {entry.text() for entry in await waiters} == {"new"}
            assert client.statistics()["fills"] == 2

    asyncio.run(asyncio.wait_for(main(), PATIENCE))


@pytest.mark.parametrize(("locks", "clients"), [(None, 1), ("strong", 1), ("strong", 10)])
def test_failures_do_not_run_one_after_another(locks: str | None, clients: int) -> None:
    """The fifth computation ends only once every caller has begun its own."""
    key, numbers, all_began = uuid.uuid4().hex, count(1), Event()

    def fail() -> str:
        number = next(numbers)
        if number == 10:
            all_began.set()
        await_misses(connected, 10)
        # Other clients see that the lock is held only if it outlasts their poll interval.
        all_began.wait(0.5 if number < 5 else PATIENCE)
        raise LookupError(number < 5 or all_began.is_set())

    def call(client: annulet.sync.Client) -> Any:
        with pytest.raises(LookupError) as raised:
            client.bucket("filled").get_or_compute(key, fail, locks=locks, wait=math.inf)
        return raised.value.args[0]

    with ExitStack() as stack, ThreadPoolExecutor(10) as pool:
        connected = [stack.enter_context(annulet.sync.connect(URL)) for _ in range(clients)]
        assert all(pool.map(call, connected * (10 // clients)))


def test_a_hung_computation_gives_up_its_lock(pages: annulet.sync.Bucket) -> None:
    def hang() -> bytes:
        with annulet.sync.connect(URL) as other:
            call = partial(other.bucket("filled").get_or_compute, locks="strong", wait=math.inf)
            return pool.submit(call, "hung", lambda: "other").result(PATIENCE).value

    with ThreadPoolExecutor(1) as pool:
        assert pages.get_or_compute("hung", hang, locks="strong", wait=0.2).value == b"other"


@pytest.mark.parametrize(("locks", "clients"), [(None, 1), ("strong", 10)])
def test_after_the_wait_one_caller_computes_and_the_others_wait_again(
    locks: str | None, clients: int
) -> None:
    key, began, second_began = uuid.uuid4().hex, [], Event()

    def compute() -> str:
        began.append(time.monotonic())
        if len(began) > 1:
            second_began.set()
        await_misses(connected, 10)
        assert second_began.wait(PATIENCE)
        # Long enough for all others to begin, if they were released.
        time.sleep(0.7)
        return "page"

    def call(client: annulet.sync.Client) -> str:
        return client.bucket("filled").get_or_compute(key, compute, locks=locks, wait=2).text()

    with ExitStack() as stack, ThreadPoolExecutor(10) as pool:
        connected = [stack.enter_context(annulet.sync.connect(URL)) for _ in range(clients)]
        assert list(pool.map(call, connected * (10 // clients))) == ["page"] * 10
    assert 2 <= len(began) <= 2 + (began[-1] - began[1]) / 1.5


def test_recursion_does_not_wait_for_itself(pages: annulet.sync.Bucket) -> None:
    def nested(depth: int) -> bytes:
        compute = (lambda: nested(depth - 1) + b"+") if depth else bytes
        return pages.get_or_compute("nested", compute, locks="strong", wait=math.inf).value

    assert nested(3) == b"+++"


def test_an_outage_computes_and_is_logged(
    testbed: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async def compute() -> str:
            await asyncio.to_thread(await_misses, [client], 20)
            return "page"

        async with annulet.connect(profile=testbed["profiles"]["lonely"], timeout=0.3) as client:
            bucket = client.bucket("default")
            with stopped(testbed):
                calls = (bucket.get_or_compute("secret", compute) for _ in range(20))
                entries = await asyncio.gather(*calls)
            assert {(entry.text(), entry.version) for entry in entries} == {("page", "")}
            assert client.statistics()["fills"] == 1

    asyncio.run(main())
    assert caplog.text.count("a computed value is not cached") == 1
    assert "secret" not in caplog.text


def test_a_delete_beats_djangos_get_or_set() -> None:
    cache = AnnuletCache(URL, {})

    def overtaken() -> str:
        cache.delete("django")
        return "old"

    assert cache.get_or_set("django", overtaken) == "old"
    assert asyncio.run(cache.aget_or_set("django", overtaken)) == "old"
    assert cache.get_or_set("django", "new") == cache.get("django") == "new"
