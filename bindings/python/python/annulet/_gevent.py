"""Waits for an operation while gevent runs other greenlets.

Results reach a hub as they reach an `asyncio` event loop: through one socket that it watches.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import gevent
from gevent.event import AsyncResult

from . import _annulet

_READABLE = 1


def wait(operation: Any) -> Any:
    hub = gevent.get_hub()
    # The hub runs callbacks and signal handlers itself, and cannot switch to itself.
    if gevent.getcurrent() is hub:
        return operation.wait()
    loop = vars(hub).get("_annulet_loop")
    if loop is None or loop.process != _annulet.process():
        loop = vars(hub)["_annulet_loop"] = _Loop(hub.loop)
    return loop.wait(operation)


class _Loop:
    """The methods of an event loop that the native module calls, for one hub in one process."""

    def __init__(self, loop: Any) -> None:
        self.process = _annulet.process()
        self._loop = loop
        self._waiting = 0

    def add_reader(self, descriptor: int, deliver: Callable[[], None]) -> None:
        self._watcher = self._loop.io(descriptor, _READABLE)
        self._deliver = deliver

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._loop.run_callback(callback)

    def create_future(self) -> AsyncResult[Any]:
        return AsyncResult()

    def wait(self, operation: Any) -> Any:
        future = operation.begin_on(self)
        # An active watcher keeps the hub alive, so it runs only while a greenlet waits.
        self._waiting += 1
        try:
            if self._waiting == 1:
                self._watcher.start(self._deliver)
            return future.get()
        except BaseException:
            # The greenlet was killed, or a `gevent.Timeout` expired.
            operation.cancel()
            raise
        finally:
            # An error refers to this frame through its traceback, which would be a cycle.
            del future
            self._waiting -= 1
            if self._waiting == 0:
                self._watcher.stop()
