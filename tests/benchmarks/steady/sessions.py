"""A session-store load that checks every answer against what it wrote."""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

import annulet

VALUE_BYTES = 1024
# A session is renewed again with this probability, which makes one renewal on average.
RENEWED_SHARE = 0.5
# These sessions end with a delete, and the others expire.
DELETED_SHARE = 0.3
# Half of the deleted sessions outlive any run, so that expiry cannot hide their return.
LONG_TTL = 30 * 86_400
# The first sessions are renewed throughout, and so become much older than the grace period.
PERMANENT_SESSIONS = 100
# Within this many seconds of its expiry, a session may be found or not.
SLACK = 1.0
# An operation is retried for this many seconds. Two nodes are always up, so it must succeed.
RETRY_SECONDS = 30

T = TypeVar("T")


@dataclass
class Session:
    """A session must be found until `live_until`, and must not be found from `dead_from`."""

    live_until: float = 0
    dead_from: float = math.inf


class Load:
    """Opens, reads, renews and ends sessions."""

    def __init__(self, bucket: annulet.Bucket, ttl: float) -> None:
        self.bucket = bucket
        self.ttl = ttl
        # A session that is not listed has ended.
        self.sessions: dict[str, Session] = {}
        self.counts: Counter[str] = Counter()
        self.latencies: list[float] = []
        self.violations: list[str] = []

    async def run(self, rate: float) -> None:
        """Opens `rate` sessions a second, however slow the cluster is, until it is cancelled."""
        began = time.monotonic()
        tasks: set[asyncio.Task[None]] = set()
        number = 0
        try:
            while True:
                await asyncio.sleep(began + number / rate - time.monotonic())
                task = asyncio.create_task(self._checked(number))
                tasks.add(task)
                task.add_done_callback(tasks.discard)
                number += 1
        finally:
            for task in tasks:
                task.cancel()

    async def audit(self) -> None:
        """Compares the keys on all replicas with the sessions. Every node must be up."""

        async def scan() -> set[str]:
            return {key.decode() async for key in self.bucket.scan(level="all")}

        began = time.time()
        live_before = [key for key, session in self.sessions.items() if session.live_until > began]
        found = await self._retry(scan)
        for key in found.union(live_before):
            self._check("a scan", key, key in found, began)
        self.sessions = {key: one for key, one in self.sessions.items() if one.dead_from > began}
        self.counts["audits"] += 1

    def _check(self, reader: str, key: str, found: bool, began: float) -> None:
        session = self.sessions.get(key, Session(dead_from=0))
        if found and session.dead_from <= began:
            self.violations.append(f"{reader} found {key}, which was deleted or had expired")
        if not found and session.live_until > time.time():
            self.violations.append(f"{reader} did not find {key}, which is live")

    async def _checked(self, number: int) -> None:
        try:
            await self._live(number)
        except annulet.Error as error:
            self.violations.append(f"session {number} failed for {RETRY_SECONDS} s: {error!r}")

    async def _live(self, number: int) -> None:
        """One session from its first put to its end."""
        key, chance = f"session-{number:012}", random.Random(number)
        value, ending = chance.randbytes(VALUE_BYTES), chance.random()
        ttl = LONG_TTL if ending < DELETED_SHARE / 2 else self.ttl
        session = self.sessions[key] = Session()
        began = time.time()
        await self._call("puts", lambda: self.bucket.put(key, value, ttl=ttl))
        session.live_until = began + ttl - SLACK
        while number < PERMANENT_SESSIONS or chance.random() < RENEWED_SHARE:
            await asyncio.sleep(chance.uniform(0.1, 0.5) * self.ttl)
            await self._read(key, value)
            began = time.time()
            renewed = await self._call("renewals", lambda: self.bucket.touch(key, ttl=ttl))
            self._check("a touch", key, renewed is not None, began)
            if renewed is None:
                session.live_until = 0
                break
            # A touch that ends after the old expiry leaves a gap, in which a scan misses the key.
            in_time = time.time() < session.live_until
            session.live_until = began + ttl - SLACK if in_time else 0
        if ending >= DELETED_SHARE:
            session.dead_from = time.time() + ttl + SLACK
            return
        await asyncio.sleep(chance.uniform(0.1, 0.5) * self.ttl)
        session.live_until = 0
        await self._call("deletes", lambda: self.bucket.delete(key))
        session.dead_from = time.time()
        await self._read(key, value)

    async def _read(self, key: str, value: bytes) -> None:
        began = time.time()
        entry = await self._call("gets", lambda: self.bucket.get(key))
        self._check("a get", key, entry is not None, began)
        if entry is not None and entry.value != value:
            self.violations.append(f"a get found a wrong value in {key}")

    async def _call(self, kind: str, operation: Callable[[], Awaitable[T]]) -> T:
        began = time.monotonic()
        result = await self._retry(operation)
        self.latencies.append(time.monotonic() - began)
        self.counts[kind] += 1
        return result

    async def _retry(self, operation: Callable[[], Awaitable[T]]) -> T:
        deadline = time.monotonic() + RETRY_SECONDS
        while True:
            try:
                return await operation()
            except (annulet.Overloaded, annulet.Timeout, annulet.Unavailable):
                self.counts["errors"] += 1
                if time.monotonic() > deadline:
                    raise
                await asyncio.sleep(0.1)
