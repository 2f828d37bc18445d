"""Blocking and async Python, and the framework adapters."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any

import annulet
from annulet import sync
from annulet.cachelib import AnnuletCache as CachelibCache
from annulet.django import AnnuletCache as DjangoCache
from annulet.limits import AnnuletStorage

from calls.table import MIB, Input
from calls.timing import VALUES, Call, Interface, Sample, count, in_process, time_calls

# Each returns a result, a scan or an awaitable.
CALLS: dict[str, Callable[[Any, list[str], str, bytes], Any]] = {
    "get": lambda b, keys, _, __: b.get(keys[0]),
    "session_get": lambda b, keys, _, __: b.get(keys[0]),
    "cached_get": lambda b, keys, _, __: b.get(keys[0]),
    "get_or_compute": lambda b, keys, _, value: b.get_or_compute(keys[0], lambda: value),
    "exists": lambda b, keys, _, __: b.exists(keys[0]),
    "multi_get": lambda b, keys, _, __: b.multi_get(keys, raise_on_error=True),
    "scan": lambda b, *_: b.scan(),
    "scan_entries": lambda b, *_: b.scan_entries(),
    "scan_group": lambda b, _, prefix, __: b.scan_entries(prefix=prefix),
    "put": lambda b, keys, _, value: b.put(keys[0], value),
    "multi_put": lambda b, keys, _, value: b.multi_put(dict.fromkeys(keys, value)),
    "delete": lambda b, keys, _, __: b.delete(keys[0]),
    "multi_delete": lambda b, keys, _, __: b.multi_delete(keys),
    "delete_prefix": lambda b, _, prefix, __: b.delete_prefix(prefix),
    "touch": lambda b, keys, _, __: b.touch(keys[0], ttl=3600),
    "put_if_absent": lambda b, keys, _, value: b.put_if_absent(keys[0], value),
    "update": lambda b, keys, _, value: b.update(keys[0], lambda _: value),
    "increment": lambda b, keys, _, __: b.increment(keys[0], 1),
    "lock": lambda b, keys, _, __: b.lock(keys[0], 60),
}

# Django's and cachelib's.
CACHE_CALLS: dict[str, Call] = {
    "get": lambda c, keys, _, __: count(c.get(keys[0])),
    "put": lambda c, keys, _, value: int(c.set(keys[0], value) is not False),
    "delete": lambda c, keys, _, __: int(c.delete(keys[0])),
}
DJANGO_CALLS: dict[str, Call] = CACHE_CALLS | {
    "multi_get": lambda c, keys, _, __: len(c.get_many(keys)),
    "multi_put": lambda c, keys, _, value: len(keys) - len(c.set_many(dict.fromkeys(keys, value))),
    "touch": lambda c, keys, _, __: int(c.touch(keys[0], 3600)),
    "put_if_absent": lambda c, keys, _, value: int(c.add(keys[0], value)),
}
CACHELIB_CALLS: dict[str, Call] = CACHE_CALLS | {
    "multi_get": lambda c, keys, _, __: count(c.get_many(*keys)),
    "multi_put": lambda c, keys, _, value: len(c.set_many(dict.fromkeys(keys, value))),
}
LIMITS_CALLS: dict[str, Call] = {"increment": lambda s, keys, _, __: int(s.incr(keys[0], 60))}


def open_bucket(client: Any, call: str, name: str) -> Any:
    bucket = (client.session() if call == "session_get" else client).bucket(name)
    return bucket.cached(60, MIB) if call == "cached_get" else bucket


def blocking(profile: Path, stack: ExitStack) -> Iterator[Interface]:
    def run(call: str, name: str, inputs: list[Input]) -> list[Sample]:
        def finish(bucket: sync.Bucket, keys: list[str], prefix: str, value: bytes) -> int:
            result = start(bucket, keys, prefix, value)
            if call == "lock":
                result.release()
            return count(list(result) if is_scan else result)

        start, is_scan = CALLS[call], call.startswith("scan")
        bucket = open_bucket(client, call, name)
        bucket.exists("connect")
        return time_calls(finish, bucket, inputs)

    client = stack.enter_context(sync.connect(profile=profile))
    yield Interface("python", CALLS, run)


def with_asyncio(profile: Path, stack: ExitStack) -> Iterator[Interface]:
    async def connect() -> annulet.Client:
        return await annulet.connect(profile=profile)

    async def close() -> None:
        await client.close()

    async def run(call: str, name: str, inputs: list[Input]) -> list[Sample]:
        start, is_scan = CALLS[call], call.startswith("scan")
        bucket = open_bucket(client, call, name)
        await bucket.exists("connect")
        samples = []
        for one in inputs:
            value = VALUES[: one["bytes"]]
            began = time.perf_counter()
            started = start(bucket, one["keys"], one["prefix"], value)
            result: Any = [entry async for entry in started] if is_scan else await started
            if call == "lock":
                await result.release()
            samples.append((time.perf_counter() - began, count(result)))
        return samples

    loop = stack.enter_context(asyncio.Runner())
    client = loop.run(connect())
    stack.callback(lambda: loop.run(close()))
    yield Interface("asyncio", CALLS, lambda *turn: loop.run(run(*turn)))


def adapters(profile: Path, _: ExitStack) -> Iterator[Interface]:
    stores: dict[str, tuple[dict[str, Call], Callable[[str], object]]] = {
        "django": (DJANGO_CALLS, lambda url: DjangoCache(url, {"OPTIONS": {"profile": profile}})),
        "cachelib": (CACHELIB_CALLS, lambda url: CachelibCache(url, profile=profile)),
        "limits": (LIMITS_CALLS, lambda url: AnnuletStorage(url, profile=profile)),
    }
    for name, (calls, make) in stores.items():
        opened = cache(lambda bucket, make=make: make(f"annulet:///{bucket}"))
        yield in_process(name, calls, opened, modes=("lww", "strong"), has_own_format=True)
