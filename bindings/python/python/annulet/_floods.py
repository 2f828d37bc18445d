"""Counts the requests of a rate limit, with few writes for a key that is over it."""

from __future__ import annotations

import time
from dataclasses import dataclass

from ._lenient import _OUTAGE
from ._store import Store

# How long a count is trusted, in seconds. Another process may have reset it.
_TRUSTED = 1
_KEYS_MAX = 10_000


@dataclass
class Count:
    value: int
    # The Unix time at which the window ends. It is known only above the limit.
    ends_at: float = 0
    trusted_until: float = 0


class Counters:
    def __init__(self, store: Store) -> None:
        self._store = store
        # By the hash of the key, which a visitor may have made long.
        self._over: dict[int, Count] = {}

    async def add(self, key: str, by: int, limit: float, window: float) -> Count:
        known, now = self._over.get(hash(key)), time.monotonic()
        if known and known.value > limit and by > 0 and time.time() < known.ends_at:
            if now < known.trusted_until:
                return known
            # Only this request checks the count again.
            known.trusted_until = now + _TRUSTED
        count = Count(await self._store.increment(key, by, window))
        if count.value <= limit:
            self.forget(key)
            return count
        try:
            entry = await self._store.get(key)
        except _OUTAGE:
            return Count(count.value, time.time() + window)
        # The key may have been reset meanwhile.
        if entry and entry.expires_at and int(entry.value) > limit:
            count.ends_at, count.trusted_until = entry.expires_at, time.monotonic() + _TRUSTED
            if len(self._over) >= _KEYS_MAX:
                self._over.clear()
            self._over[hash(key)] = count
        return count

    def forget(self, key: str | None = None) -> None:
        """Without a key, forgets all."""
        if key is None:
            self._over.clear()
        else:
            self._over.pop(hash(key), None)
