"""Lazy renewal: a key outlives its session by one interval, in which requests need no write."""

from __future__ import annotations

import math
import time
from dataclasses import dataclass
from datetime import timedelta

from . import Entry
from ._store import Store

# The interval is at most this fraction of the lifetime.
_INTERVAL_SHARE_MAX = 0.1


def seconds(name: str, value: object, least: float = 0) -> float:
    """Parses a setting that is a duration."""
    number = value.total_seconds() if isinstance(value, timedelta) else value
    if isinstance(number, bool) or not isinstance(number, int | float):
        raise TypeError(f"{name} must be a number of seconds or a timedelta")
    if not least <= number < math.inf:
        raise ValueError(f"{name} must be finite and at least {least} seconds, not {number}")
    return number


@dataclass(frozen=True)
class Lifetime:
    """How long a session outlives its last request, and how often it is renewed, in seconds."""

    ttl: float
    renew_every: float

    @property
    def interval(self) -> float:
        return max(0, min(self.renew_every, self.ttl * _INTERVAL_SHARE_MAX))

    @property
    def stored_ttl(self) -> float:
        return self.ttl + self.interval

    def is_due(self, entry: Entry) -> bool:
        """Whether the key would end its session early, or much too late."""
        if entry.expires_at is None:
            return self.ttl != math.inf
        return not 0 <= entry.expires_at - time.time() - self.ttl <= 2 * self.interval

    async def renew(self, store: Store, key: str, loaded: Entry | None) -> bool:
        """Renews an unchanged session if that is due. Returns whether it was found to exist."""
        if self.interval and loaded is not None:
            if not self.is_due(loaded):
                return False
            # Parallel requests all find it due, and the first has renewed it.
            entry = await store.get(key)
            if entry is None or not self.is_due(entry):
                return entry is not None
        return await store.touch(key, self.stored_ttl)
