"""Trains the Python library: `client.py PROFILE`."""

import asyncio
import os
import sys

import annulet
import annulet.sync

BUCKETS = ["default", "cache", "async", "strong", "siblings"]
VALUES = [os.urandom(size) for size in (40, 300, 700, 2000, 300, 9000, 150)]
ROUNDS = 1200
CALLERS = 24


def train_blocking(client: annulet.sync.Client, name: str) -> None:
    bucket = client.bucket(name)
    near = bucket.cached(max_stale=5, max_bytes=1 << 20) if name == "cache" else bucket
    for number in range(ROUNDS):
        key, value = f"key:{number % 500}", VALUES[number % len(VALUES)]
        entry = bucket.get(key)
        bucket.put(key, value, ttl=90, context=entry.context if entry else None)
        for _ in range(3):
            near.get(key)
            if name != "strong" and (entry := bucket.get(key, level="one")):
                len(entry.value)
        if number % 20 == 0:
            keys = [f"many:{number}:{at}" for at in range(12)]
            bucket.multi_put(dict.fromkeys(keys, value))
            bucket.multi_get(keys)
            if name != "siblings":
                bucket.touch(key, ttl=60)
            (bucket.remove if name == "strong" else bucket.delete)(key)
        if name == "strong" and number % 4 == 0:
            bucket.increment("count", 1)
            bucket.update(key, lambda old: (old or b"")[:100])
            with bucket.lock("lock", ttl=10):
                bucket.exists(key)
    bucket.put("large", os.urandom(300_000))
    bucket.get("large")
    list(bucket.scan_entries())


async def train_asyncio(profile: str) -> None:
    async def call(bucket: annulet.Bucket, caller: int) -> None:
        for number in range(ROUNDS // 10):
            key = f"task:{caller}:{number % 30}"
            entry = await bucket.get(key)
            value = VALUES[number % len(VALUES)]
            await bucket.put(key, value, context=entry.context if entry else None)
            await bucket.get(key)

    async with annulet.connect(profile=profile, timeout=60) as client:
        for name in BUCKETS:
            await asyncio.gather(*(call(client.bucket(name), n) for n in range(CALLERS)))


if __name__ == "__main__":
    with annulet.sync.connect(profile=sys.argv[1], timeout=60) as blocking:
        for each in BUCKETS:
            train_blocking(blocking, each)
    asyncio.run(train_asyncio(sys.argv[1]))
