"""Adds to one strong key from many processes, and prints the errors and the counts as JSON.

Usage: hot_key_workload.py PROFILE increment|update PROCESSES CALLS TIMEOUT
"""

from __future__ import annotations

import json
import multiprocessing
import sys
import time

import annulet
from annulet import sync


def warm_up(bucket: sync.Bucket, key: str) -> None:
    """All processes connect at once, so on a slow machine a TLS handshake can time out."""
    deadline = time.monotonic() + 60
    while True:
        try:
            bucket.put(key, b"", timeout=60)
            return
        except annulet.Unavailable:
            if time.monotonic() > deadline:
                raise


def work(number: int) -> list[int | str | None]:
    results: list[int | str | None] = []
    with sync.connect(profile=profile, connect_timeout=60, timeout=float(timeout)) as client:
        bucket = client.bucket("strong")
        warm_up(bucket, f"warm-{number}")
        start.wait(120)
        for _ in range(int(calls)):
            try:
                if call == "increment":
                    results.append(bucket.increment(call, 1))
                else:
                    bucket.update(call, lambda value: b"%d" % (int(value or 0) + 1))
                    results.append(None)
            except annulet.Error as error:
                results.append(f"{error.outcome}: {error}")
    return results


if __name__ == "__main__":
    profile, call, processes, calls, timeout = sys.argv[1:]
    context = multiprocessing.get_context("fork")
    start = context.Barrier(int(processes))
    with context.Pool(int(processes)) as pool:
        print(
            json.dumps([one for some in pool.map(work, range(int(processes)), 1) for one in some])
        )
