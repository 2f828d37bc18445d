"""Locks as context managers."""

from __future__ import annotations

import asyncio

import annulet
import annulet.sync
import pytest


def test_with_releases_a_lock_and_reports_a_lost_one(profile: str) -> None:
    with annulet.sync.connect(profile=profile) as client:
        bucket = client.bucket("strong")
        with bucket.lock("with", 60) as first, pytest.raises(annulet.Conflict):
            assert first.is_held
            bucket.lock("with", 60, timeout=0)
        assert not bucket.exists("with")
        with pytest.raises(annulet.Conflict, match="was lost"), bucket.lock("with", 60) as second:
            bucket.delete("with")
        assert second.token > first.token
        with pytest.raises(KeyError), bucket.lock("with", 60):
            bucket.delete("with")
            raise KeyError("the block's own error")


def test_async_with_excludes_other_tasks_and_releases_when_cancelled(profile: str) -> None:
    tokens: list[int] = []

    async def work(bucket: annulet.Bucket) -> None:
        async with bucket.lock("async with", 60, timeout=60) as lock:
            tokens.append(lock.token)
            await bucket.exists("anything")
            assert tokens[-1] == lock.token

    async def hold(bucket: annulet.Bucket, held: asyncio.Event) -> None:
        async with bucket.lock("async with", 60):
            held.set()
            await asyncio.Future()

    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            bucket, held = client.bucket("strong"), asyncio.Event()
            await asyncio.gather(*(work(bucket) for _ in range(4)))
            holder = asyncio.create_task(hold(bucket, held))
            await held.wait()
            holder.cancel()
            await asyncio.wait([holder])
            assert holder.cancelled() and not await bucket.exists("async with")

    asyncio.run(asyncio.wait_for(main(), 120))
    assert tokens == sorted(set(tokens)) and len(tokens) == 4


def test_a_lock_that_is_garbage_collected_is_released(profile: str) -> None:
    with annulet.sync.connect(profile=profile) as client:
        bucket = client.bucket("strong")
        token = bucket.lock("dropped", 3600).token
        with bucket.lock("dropped", 60, timeout=60) as lock:
            assert lock.token > token


def test_cancelled_tasks_leave_the_lock_free(profile: str) -> None:
    async def work(bucket: annulet.Bucket) -> None:
        async with bucket.lock("cancelled", 3600):
            await asyncio.sleep(0)

    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            # The tasks keep their tracebacks, so garbage collection releases nothing.
            bucket, tasks = client.bucket("strong"), []
            for step in range(40):
                tasks.append(asyncio.create_task(work(bucket)))
                await asyncio.sleep(step / 4000)
                tasks[-1].cancel()
                async with bucket.lock("cancelled", 3600) as lock:
                    assert lock.is_held

    asyncio.run(main())


def test_an_interrupt_after_the_grant_releases_the_lock(
    profile: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    undelivered: list[object] = []

    def interrupt(_lock: object, native: object) -> None:
        undelivered.append(native)
        raise KeyboardInterrupt

    with annulet.sync.connect(profile=profile, timeout=30) as client:
        bucket = client.bucket("strong")
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(annulet.sync.Lock, "__init__", interrupt)
            bucket.lock("interrupted", 3600)
        with bucket.lock("interrupted", 60) as lock:
            assert undelivered and lock.is_held


def test_a_cancelled_call_releases_a_grant_that_its_loop_never_receives(profile: str) -> None:
    async def main(other: annulet.sync.Bucket) -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            call = client.bucket("strong").lock("undelivered", 3600)
            call.send(None)
            # These calls block the event loop, so the result stays in its queue.
            assert any(other.exists("undelivered") for _ in range(100_000))
            call.close()
            with other.lock("undelivered", 60) as lock:
                assert lock.is_held

    with annulet.sync.connect(profile=profile, timeout=30) as client:
        asyncio.run(main(client.bucket("strong")))
