"""The near cache's fast path. The conformance cases cover its results."""

from __future__ import annotations

import asyncio

import annulet
import pytest
from test_processes import run


def test_a_hit_does_not_suspend_and_is_read_when_it_is_awaited(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            bucket = client.bucket("plain").cached(600, 1 << 20)
            assert await bucket.get("near/late") is None
            with pytest.raises(StopIteration):
                bucket.get("near/late").send(None)
            late = bucket.get("near/late")
            await bucket.put("near/late", "v")
            assert await asyncio.create_task(late) is not None

    asyncio.run(main())


def test_changing_an_entry_does_not_change_the_cache(profile: str) -> None:
    with annulet.sync.connect(profile=profile, timeout=30) as client:
        bucket = client.bucket("plain").cached(600, 1 << 20)
        bucket.put("near/changed", "v")
        for _ in range(20):
            entry = bucket.get("near/changed")
            assert entry is not None and entry.siblings.pop() == b"v"
        assert client.statistics()["near_cache_hits"] > 0


def test_a_forked_child_gets_nothing_from_its_parents_cache_or_watch(profile: str) -> None:
    script = """
        import annulet.sync, os, pytest

        bucket = annulet.sync.connect(timeout=30).bucket("plain").cached(600, 1 << 20)
        watch = bucket.watch("near/forked")
        assert bucket.get("near/forked") is None and next(watch).state == "absent"
        if (child := os.fork()) == 0:
            pytest.raises(annulet.Closed, bucket.get, "near/forked")
            pytest.raises(annulet.Closed, bucket.cached, 600, 1 << 20)
            pytest.raises(annulet.Closed, next, watch)
            del bucket, watch
            client = annulet.sync.connect(timeout=30)
            bucket = client.bucket("plain").cached(600, 1 << 20)
            assert bucket.get("near/forked") is None
            bucket.put("near/forked", "child")
            os._exit(client.statistics()["near_cache_hits"])
        assert os.waitpid(child, 0)[1] == 0
        print(next(watch).entry.text())
    """
    assert run(script, profile) == "child\n"
