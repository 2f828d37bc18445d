"""The blocking client. It has the same calls as `annulet`, without `await`."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from datetime import timedelta
from functools import wraps

from . import _annulet, _calls
from ._annulet import (
    BucketMoveStatus,
    BucketPolicy,
    Count,
    Entry,
    ScanEntry,
    Written,
    counter_add,
    counter_total,
    set_elements,
    set_of,
)
from ._blocking import wait as _run
from ._calls import (
    DELETE,
    BucketCalls,
    ClientCalls,
    LockCalls,
    SessionCalls,
)
from ._errors import (
    Closed,
    Conflict,
    Error,
    Internal,
    InvalidInput,
    Overloaded,
    Timeout,
    Unauthorized,
    Unavailable,
)
from ._scan import ScanCalls, ScanIterator
from ._watch import WatchCalls, WatchEvent

__all__ = [
    "DELETE",
    "Bucket",
    "BucketMoveStatus",
    "BucketPolicy",
    "Client",
    "Closed",
    "Conflict",
    "Count",
    "Entry",
    "Error",
    "Internal",
    "InvalidInput",
    "Lock",
    "Overloaded",
    "Scan",
    "ScanEntry",
    "Session",
    "Timeout",
    "Unauthorized",
    "Unavailable",
    "Watch",
    "WatchEvent",
    "Written",
    "connect",
    "counter_add",
    "counter_total",
    "set_elements",
    "set_of",
]

_Operation = _annulet.Operation


def _drive(steps):
    try:
        step = next(steps)
        while True:
            if type(step) is _Operation:
                step = _run(step)
            step = steps.send(step)
    except StopIteration as over:
        return over.value
    finally:
        steps.close()


class _Iterator(ScanIterator):
    __slots__ = ()

    def __iter__(self):
        return self

    def __next__(self):
        return self._scan.__next__()


class Scan(ScanCalls):
    __slots__ = ()

    def __iter__(self):
        return _Iterator(self)

    def __next__(self):
        while True:
            try:
                return self._next()
            except IndexError:
                # The buffer is empty, or another thread has just taken its last entry.
                if self._is_over:
                    raise StopIteration from None
            self._take(*_run(self._native.next_page(self._seen)))

    def close(self):
        """Releases the prefetched pages. The scan can still be resumed."""
        self._native.leave()


class Lock(LockCalls):
    __slots__ = ()

    _run = staticmethod(_run)

    def __enter__(self):
        return self

    def __exit__(self, kind, _raised, _trace):
        # A failed release must not replace the block's own exception.
        with suppress(Error) if kind else nullcontext():
            self.release()


class Watch(WatchCalls):
    __slots__ = ()

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> WatchEvent:
        event = self.next()
        if event is None:
            raise StopIteration
        return event

    def next(self, timeout: float | timedelta | None = None) -> WatchEvent | None:
        """Waits for the next event, or returns `None` once the watch is closed.

        Raises `Timeout` after `timeout` seconds, and leaves the watch open.
        """
        try:
            event: WatchEvent | None = _drive(self._next(timeout))
        except Timeout:
            raise
        except Error:
            self._native.close()
            raise
        return event

    def close(self) -> None:
        """Stops the watch, and ends every loop over it."""
        self._native.close()

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_raised: object) -> None:
        self._native.close()


class Bucket(BucketCalls):
    __slots__ = ()

    _run = staticmethod(_run)
    _drive = staticmethod(_drive)
    _scan = Scan
    _watch = Watch

    @staticmethod
    def _lock(operation):
        try:
            return Lock(_run(operation))
        except BaseException:
            # A signal handler may raise after the lock was granted.
            operation.cancel()
            raise


class Session(SessionCalls):
    __slots__ = ()

    _run = staticmethod(_run)
    _bucket = Bucket


class Client(ClientCalls):
    __slots__ = ()

    _run = staticmethod(_run)
    _bucket = Bucket
    _session = Session

    def __enter__(self):
        return self

    def __exit__(self, *_raised):
        self.close()


@wraps(_calls.connect, assigned=["__doc__"])
def connect(*arguments, **options):
    return Client(_run(_calls.connect(*arguments, **options)))
