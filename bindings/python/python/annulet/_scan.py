"""The part of a scan that the `asyncio` client and the blocking client share."""

from __future__ import annotations

from collections import deque
from threading import RLock
from types import GenericAlias
from typing import Any


class ScanCalls:
    """An iteration over a bucket. A new loop resumes where the previous one stopped.

    A scan is not a snapshot. At `quorum` or above, it returns exactly once each key that was
    written at that level before it began and has not changed since. Keys that are written or
    deleted meanwhile may or may not appear. At level `one` it can miss keys.
    """

    __slots__ = ("_after", "_is_over", "_native", "_ready", "_seen", "_show", "_taking")

    __class_getitem__: Any = classmethod(GenericAlias)

    def __init__(self, native: Any, cursor: str | None, show: Any) -> None:
        self._native = native
        self._show = show
        # Fetched entries, each with the cursor at which its page starts.
        self._ready: deque[tuple[str | None, Any]] = deque()
        self._after = cursor
        self._seen = 0
        self._is_over = False
        # Reentrant, because a signal handler may continue the scan that it interrupted.
        self._taking = RLock()

    @property
    def cursor(self) -> str | None:
        """The position from which a later scan can resume, in any client.

        That scan repeats the current page from its start. The cursor is `None` both at the start
        and at the end: see `is_over`. A scan that has reached its `limit` keeps a cursor if more
        keys may follow.
        """
        try:
            return self._ready[0][0]
        except IndexError:
            # The buffer is empty, or another thread has just taken its last entry.
            return self._after

    @property
    def is_over(self) -> bool:
        """Whether the scan has returned all of its entries."""
        return self._is_over and not self._ready

    def _next(self) -> Any:
        return self._show(self._ready.popleft()[1])

    def _take(self, number: int, entries: Any, cursor: str | None, is_last: bool) -> None:
        """Buffers a page, unless a concurrent caller has already done so."""
        with self._taking:
            if number != self._seen + 1:
                return
            self._seen = number
            self._ready.extend((self._after, entry) for entry in entries)
            self._after = cursor
            self._is_over = is_last


class ScanIterator:
    """The iterator of one loop, which releases the scan's prefetched pages when it is dropped.

    That is Python's only sign that a loop was left, and the scan itself may live much longer.
    """

    __slots__ = ("_scan",)

    def __init__(self, scan: Any) -> None:
        self._scan = scan

    def __del__(self) -> None:
        self._scan._native.leave()
