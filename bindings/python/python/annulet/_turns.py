"""Locks that make a process save one session at a time, so that a later save is not overwritten."""

from __future__ import annotations

import asyncio
import os
import threading
from weakref import WeakValueDictionary

# A lock exists while it is used. A forked child must not wait for its parent's threads.
_of_threads: WeakValueDictionary[tuple[int, str | None], threading.Semaphore]
_of_threads = WeakValueDictionary()
_of_tasks: WeakValueDictionary[tuple[asyncio.AbstractEventLoop, str | None], asyncio.Lock]
_of_tasks = WeakValueDictionary()


def turn(session_id: str | None) -> threading.Semaphore:
    return _of_threads.setdefault((os.getpid(), session_id), threading.Semaphore())


def async_turn(session_id: str | None) -> asyncio.Lock:
    return _of_tasks.setdefault((asyncio.get_running_loop(), session_id), asyncio.Lock())
