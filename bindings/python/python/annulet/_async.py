"""The client for `asyncio`."""

from __future__ import annotations

import os
from collections.abc import Coroutine
from contextlib import nullcontext, suppress
from functools import wraps
from inspect import isawaitable

from . import _annulet, _calls
from ._calls import BucketCalls, ClientCalls, LockCalls, SessionCalls
from ._coroutines import coroutine_methods
from ._errors import Error
from ._scan import ScanCalls, ScanIterator
from ._watch import WatchCalls, WatchEvent

_Operation = _annulet.Operation
if hasattr(os, "register_at_fork"):
    # A forked child never receives the results that the parent's event loops wait for.
    os.register_at_fork(after_in_child=_annulet.forked)


async def _run(operation):
    future = operation.begin()
    try:
        return await future
    except BaseException:
        # The task was cancelled or the coroutine was closed. Cancelling a finished operation is
        # harmless. Cancelling the future raises if its loop is closed, so that comes last.
        operation.cancel()
        future.cancel()
        raise
    finally:
        # An error refers to this frame through its traceback, which would be a cycle.
        del future


async def _drive(steps):
    try:
        step = next(steps)
        while True:
            if type(step) is _Operation:
                step = await _run(step)
            elif isawaitable(step):
                step = await step
            step = steps.send(step)
    except StopIteration as over:
        return over.value
    finally:
        steps.close()


class _Iterator(ScanIterator):
    __slots__ = ()

    def __aiter__(self):
        return self

    async def __anext__(self):
        # This frame keeps a temporary iterator alive during the fetch: `await anext(aiter(scan))`.
        try:
            return await self._scan.__anext__()
        finally:
            # A retained error would otherwise keep the iterator alive through its traceback.
            del self


class Scan(ScanCalls):
    __slots__ = ()

    def __aiter__(self):
        return _Iterator(self)

    async def __anext__(self):
        while True:
            try:
                return self._next()
            except IndexError:
                # The buffer is empty, or another thread has just taken its last entry.
                if self._is_over:
                    raise StopAsyncIteration from None
            self._take(*await _run(self._native.next_page(self._seen)))

    async def aclose(self):
        """Releases the prefetched pages. The scan can still be resumed."""
        self._native.leave()


class _Opening(Coroutine):
    """A coroutine whose result is a context manager. `async with` awaits it and enters that."""

    __slots__ = ("_opened", "_opening")

    def __init__(self, kind, operation):
        self._opening = _open(kind, operation)
        self._opened = None

    def send(self, value):
        return self._opening.send(value)

    def throw(self, *raised):
        return self._opening.throw(*raised)

    def close(self):
        return self._opening.close()

    def __await__(self):
        return self._opening.__await__()

    async def __aenter__(self):
        self._opened = await self._opening
        return self._opened

    async def __aexit__(self, *raised):
        await self._opened.__aexit__(*raised)


async def _open(kind, operation):
    return kind(await _run(operation))


@coroutine_methods("release")
class Lock(LockCalls):
    __slots__ = ()

    _run = staticmethod(_run)

    async def __aenter__(self):
        return self

    async def __aexit__(self, kind, _raised, _trace):
        # A failed release must not replace the block's own exception.
        with suppress(Error) if kind else nullcontext():
            await self.release()


class Locking(_Opening):
    """A lock that is being acquired: await it, or use it in `async with`."""

    __slots__ = ()

    def __init__(self, operation):
        super().__init__(Lock, operation)


class Watch(WatchCalls):
    __slots__ = ()

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> WatchEvent:
        try:
            event: WatchEvent | None = await _drive(self._next())
        except Error:
            self._native.close()
            raise
        if event is None:
            raise StopAsyncIteration
        return event

    async def aclose(self) -> None:
        """Stops the watch, and ends every loop over it."""
        self._native.close()

    async def __aenter__(self) -> Watch:
        return self

    async def __aexit__(self, *_raised: object) -> None:
        self._native.close()


# `lock` is left out, because the mock of a coroutine function does not support `async with`.
@coroutine_methods(
    "clear",
    "delete",
    "delete_group",
    "delete_if_version",
    "delete_prefix",
    "exists",
    "get",
    "get_merged",
    "get_or_compute",
    "increment",
    "increment_detailed",
    "multi_delete",
    "multi_get",
    "multi_put",
    "put",
    "put_if_absent",
    "put_if_version",
    "put_json",
    "remove",
    "resolve",
    "touch",
    "update",
)
class Bucket(BucketCalls):
    __slots__ = ()

    _run = staticmethod(_run)
    _drive = staticmethod(_drive)
    _scan = Scan
    _watch = Watch
    _lock = Locking


@coroutine_methods("to_bytes")
class Session(SessionCalls):
    __slots__ = ()

    _run = staticmethod(_run)
    _bucket = Bucket


@coroutine_methods(
    "bucket_move_status",
    "buckets",
    "cancel_bucket_move",
    "close",
    "create_bucket",
    "delete_bucket",
    "erase_deleted_buckets",
    "erasure_status",
    "move_bucket",
    "set_bucket",
)
class Client(ClientCalls):
    __slots__ = ()

    _run = staticmethod(_run)
    _bucket = Bucket
    _session = Session

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_raised):
        await self.close()


class Connecting(_Opening):
    """A client that is being connected: await it, or use it in `async with`."""

    __slots__ = ()

    def __init__(self, operation):
        super().__init__(Client, operation)


@wraps(_calls.connect, assigned=["__doc__"])
def connect(*arguments, **options):
    return Connecting(_calls.connect(*arguments, **options))
