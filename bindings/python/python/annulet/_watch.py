"""Watches for both clients."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from threading import RLock
from typing import Any, Literal

from ._annulet import Entry
from ._errors import Error


@dataclass(frozen=True)
class WatchEvent:
    """A state of a watched key.

    - `"value"`: the key has the value in `entry`.
    - `"absent"`: the key does not exist, or its value was deleted, has expired or was evicted.
    - `"unavailable"`: the key cannot be read, and `error` has the reason. The watch continues.
    """

    state: Literal["value", "absent", "unavailable"]
    entry: Entry | None = None
    error: Error | None = None


class WatchCalls:
    """A watch of one key. It closes if it is garbage collected."""

    __slots__ = ("_native", "_seen", "_taking")

    def __init__(self, native: Any) -> None:
        self._native = native
        self._seen = 0
        self._taking = RLock()

    def _next(self, timeout: object = None) -> Generator[Any, Any, WatchEvent | None]:
        """The steps that get the next event, or `None` once the watch is closed."""
        while (numbered := (yield self._native.next(self._seen, timeout))) is not None:
            number, fields = numbered
            event = WatchEvent(*fields)
            with self._taking:
                # Otherwise another thread or task has received this event.
                if number > self._seen:
                    self._seen = number
                    return event
        return None
