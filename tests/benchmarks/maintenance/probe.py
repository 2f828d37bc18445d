"""The measuring processes: `python -m maintenance.probe calls|syncs PATH`.

Each prints a line when it is ready, and its samples as JSON once its input is closed. Both run on a
fixed schedule, and time an operation from when it was due, so a stall counts in full.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import random
import selectors
import sys
import threading
import time
from contextlib import suppress

import annulet

BUCKET = "sessions"
SESSIONS = 10_000
VALUE_BYTES = 1024
CALLS_PER_SECOND = 400
SYNCS_PER_SECOND = 50
WARM_UP_CALLS = 100

# Milliseconds, by kind of operation or failure.
Samples = dict[str, list[float]]


def announce() -> threading.Thread:
    """Starts the measurement, which lasts as long as the returned thread."""
    waiting = threading.Thread(target=sys.stdin.read, daemon=True)
    waiting.start()
    print("ready", flush=True)
    return waiting


async def calls(profile: str) -> Samples:
    samples: Samples = {"get": [], "put": [], "failed": [], "lost": []}

    async def call(number: int, due: float) -> None:
        # `annulet bench` has loaded these keys.
        key, kind = f"bench-{random.randrange(SESSIONS):012}", "put"
        try:
            if number % 2:
                await bucket.put(key, random.randbytes(VALUE_BYTES))
            else:
                kind = "lost" if await bucket.get(key) is None else "get"
        except annulet.Error as error:
            print(f"  a call failed: {error}", file=sys.stderr)
            kind = "failed"
        samples[kind].append((time.monotonic() - due) * 1000)

    async with annulet.connect(profile=profile) as client, asyncio.TaskGroup() as tasks:
        bucket = client.bucket(BUCKET)
        for number in range(WARM_UP_CALLS):
            await call(number, time.monotonic())
        samples.update(get=[], put=[])
        waiting, due = announce(), time.monotonic()
        while waiting.is_alive():
            number += 1
            due += 1 / CALLS_PER_SECOND
            await asyncio.sleep(due - time.monotonic())
            tasks.create_task(call(number, due))
    return samples


def syncs(path: str) -> Samples:
    """What the disk alone costs. As on a node, the writes that have waited share a sync."""
    took = []
    with open(path, "wb", buffering=0) as file:
        waiting, due = announce(), time.monotonic()
        while waiting.is_alive():
            time.sleep(max(due - time.monotonic(), 0))
            began = time.monotonic()
            os.pwrite(file.fileno(), bytes(4096), 0)
            os.fdatasync(file)
            while due <= began:
                took.append((time.monotonic() - due) * 1000)
                due += 1 / SYNCS_PER_SECOND
    return {"sync": took}


def main(kind: str, path: str) -> Samples:
    # A real application has a machine of its own.
    gc.disable()
    with suppress(PermissionError):
        os.nice(-20)
    if kind == "syncs":
        return syncs(path)
    # The timeouts of epoll are whole milliseconds.
    loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
    return loop.run_until_complete(calls(path))


if __name__ == "__main__":
    print(json.dumps(main(*sys.argv[1:])))
