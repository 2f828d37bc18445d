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
