"""Scans that are abandoned partway, with the async and the blocking client."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import deque
from contextlib import aclosing, closing
from typing import Any

import annulet
import annulet.sync
import pytest
from annulet._scan import ScanCalls


class Pages:
    """Wraps a native scan, and counts how often it dropped its prefetch since the last request."""

    def __init__(self, scan: Any) -> None:
        self.native = scan._native
        self.left = 0
        scan._native = self

    def next_page(self, seen: int) -> Any:
        self.left = 0
        return self.native.next_page(seen)

    def leave(self) -> None:
        self.left += 1
        self.native.leave()


ENTRIES = {f"left/{number}": b"v" for number in range(50)}


def test_a_loop_that_is_left_lets_go_of_what_was_fetched_ahead(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            bucket = client.bucket("plain")
            await bucket.multi_put(ENTRIES)
            wanted = [key async for key in bucket.scan()]
            found: list[bytes] = []
            async with aclosing(bucket.scan(page_entries=7)) as scan:
                pages = Pages(scan)
                async for key in scan:
                    found.append(key)
                    break
                assert pages.left == 1
                # The scan resumes where it stopped.
                found += [key async for key in scan]
                assert sorted(found) == sorted(wanted)
                before = pages.left
            assert pages.left == before + 1

    asyncio.run(main())


def test_so_does_a_single_step_whether_it_gives_anything_or_is_cancelled(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            bucket = client.bucket("plain")
            await bucket.multi_put(ENTRIES)
            scan = bucket.scan()
            pages = Pages(scan)
            assert await anext(aiter(scan))
            assert pages.left == 1
            scan = bucket.scan()
            pages = Pages(scan)
            step = asyncio.ensure_future(anext(aiter(scan)))
            await asyncio.sleep(0)
            step.cancel()
            with pytest.raises(asyncio.CancelledError) as cancelled:
                await step
            # The prefetch is dropped even while the exception's traceback keeps the frame alive.
            assert cancelled.tb and pages.left == 1

    asyncio.run(main())


def test_so_does_a_loop_of_the_client_that_blocks(profile: str) -> None:
    with annulet.sync.connect(profile=profile) as client:
        bucket = client.bucket("plain")
        bucket.multi_put(ENTRIES)
        wanted = list(bucket.scan())
        found: list[bytes] = []
        with closing(bucket.scan(page_entries=7)) as scan:
            pages = Pages(scan)
            for key in scan:
                found.append(key)
                break
            assert pages.left == 1
            found += scan
            assert sorted(found) == sorted(wanted)
            before = pages.left
        assert pages.left == before + 1


class Looked(int):
    """A page number whose comparison sleeps, which lets other threads run."""

    def __ne__(self, other: object) -> bool:
        differs = int(self) != other
        time.sleep(0.1)
        return differs


def test_a_page_is_taken_once_however_threads_take_turns() -> None:
    scan: Any = ScanCalls(None, None, None)
    page = (Looked(1), ["k"], None, True)
    takers = [threading.Thread(target=scan._take, args=page) for _ in range(2)]
    for one in takers:
        one.start()
    for one in takers:
        one.join()
    assert len(scan._ready) == 1


class Snatched(deque[Any]):
    """Simulates another thread taking the last entry between the emptiness check and the read."""

    def popleft(self) -> Any:
        self.clear()
        return super().popleft()

    def __getitem__(self, at: Any) -> Any:
        self.clear()
        return super().__getitem__(at)


def test_an_entry_that_another_thread_took_is_no_error() -> None:
    async def main() -> None:
        scan: Any = annulet.Scan(None, None, None)
        scan._ready, scan._is_over = Snatched([(None, "k")]), True
        with pytest.raises(StopAsyncIteration):
            await scan.__anext__()

    asyncio.run(main())


def test_a_cursor_is_told_although_another_thread_takes_the_last_entry() -> None:
    scan: Any = ScanCalls(None, "after", None)
    scan._ready = Snatched([("before", "k")])
    assert scan.cursor == "after"
