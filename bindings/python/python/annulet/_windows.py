"""Watches the native module's wake-up socket on Windows, with any kind of event loop."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress

_WAKE_UPS_READ = 16


class _Reader(socket.socket):
    """Lives as long as its event loop, which has no hook to close it."""

    def __del__(self) -> None:
        self.close()


def watch(loop: asyncio.AbstractEventLoop, handle: int, deliver: Callable[[], None]) -> None:
    """Takes over a socket, and calls `deliver` whenever it has received something."""
    reader = _Reader(socket.AF_INET, socket.SOCK_STREAM, 0, handle)
    reader.setblocking(False)

    def read() -> None:
        with suppress(BlockingIOError):
            reader.recv(_WAKE_UPS_READ)
        deliver()

    try:
        loop.add_reader(reader.fileno(), read)
    except NotImplementedError:
        _receive(loop, reader, deliver)


def _receive(loop: asyncio.AbstractEventLoop, reader: _Reader, deliver: Callable[[], None]) -> None:
    """Drives `sock_recv` without a task, which a program that cancels all its tasks would end."""

    def handle_received(received: bytes) -> None:
        # Nothing is received once the native module has closed its end.
        if received:
            _receive(loop, reader, deliver)
        deliver()

    def handle_done(future: asyncio.Future[bytes]) -> None:
        receiving.close()
        if not future.cancelled():
            handle_received(future.result())

    receiving = loop.sock_recv(reader, _WAKE_UPS_READ)
    try:
        receiving.send(None).add_done_callback(handle_done)
    except StopIteration as finished:
        loop.call_soon(handle_received, finished.value)
