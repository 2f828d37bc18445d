"""The parts of test_clocks.py that need a process of their own: ACTION PROFILE [ARGUMENT].

Each action prints a JSON object that counts its faults by kind.
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

from annulet import sync

from clocks import Clock
from stored import connect
from workload import value

# Each new client hears first from a random node, so some of these hear from the skewed one.
CLIENTS = 30
# Shorter than the smallest clock error in the tests.
TTL_S = 30


def new_client(profile: Path, number: int) -> sync.Client:
    """A client that has made no read, a read at `one`, or a read at `quorum`."""
    client = connect(profile)
    if level := [None, "one", "quorum"][number % 3]:
        client.bucket("lww").get(f"missing-{number}", level=level)
    return client


def informed_client(profile: Path) -> sync.Client:
    """A client that has heard the time from every node."""
    client = connect(profile)
    client.bucket("lww").get("missing", level="all")
    return client


def overwrite(client: sync.Client, witness: sync.Client, key: str) -> Iterator[str]:
    witness.bucket("lww").put(key, b"old")
    client.bucket("lww").put(key, b"new")
    if value(witness.bucket("lww"), key) != b"new":
        yield "lost put"


def delete(client: sync.Client, witness: sync.Client, key: str) -> Iterator[str]:
    witness.bucket("lww").put(key, b"old")
    client.bucket("lww").delete(key)
    if witness.bucket("lww").exists(key):
        yield "lost delete"


def expires_on_time(bucket: sync.Bucket, key: str) -> bool:
    entry = bucket.get(key)
    return bool(entry and entry.expires_at and 0 < entry.expires_at - time.time() < TTL_S + 5)


def put_with_ttl(client: sync.Client, witness: sync.Client, key: str) -> Iterator[str]:
    client.bucket("lww").put(key, b"new", ttl=TTL_S)
    if not expires_on_time(witness.bucket("lww"), key):
        yield "value with a wrong TTL"


def increment(client: sync.Client, witness: sync.Client, key: str) -> Iterator[str]:
    client.bucket("strong").increment(key, 1, ttl=TTL_S)
    if not expires_on_time(witness.bucket("strong"), key):
        yield "counter with a wrong TTL"


def lock(client: sync.Client, witness: sync.Client, key: str) -> Iterator[str]:
    first = client.bucket("strong").lock(key, TTL_S)
    if not expires_on_time(witness.bucket("strong"), key):
        yield "lock with a wrong TTL"
    try:
        second = witness.bucket("strong").lock(key, TTL_S, timeout=0)
    except (sync.Conflict, sync.Timeout):
        first.release()
    else:
        second.release()
        yield "lock with two holders"


CHECKS = [overwrite, delete, put_with_ttl]
# The package of 0.1.0 has neither counters nor locks.
if hasattr(sync.Bucket, "lock"):
    CHECKS += [increment, lock]


def new_clients(profile: Path) -> Iterator[str]:
    """Makes each kind of write as the first write of a client."""
    with informed_client(profile) as witness:
        for number in range(CLIENTS):
            for check in CHECKS:
                with new_client(profile, number) as client:
                    try:
                        yield from check(client, witness, f"{check.__name__}-{number}")
                    except sync.Unavailable as error:
                        print(error, file=sys.stderr)
                        yield "refused write"


def corrected(profile: Path, offset_s: str) -> Iterator[str]:
    """Makes each kind of write as the first call after this process's clock is corrected."""
    clock = Clock(Path(os.environ["FAKETIME_TIMESTAMP_FILE"]))
    for check in CHECKS:
        clock.set(int(offset_s))
        with informed_client(profile) as client:
            wrong = time.time()
            clock.set(0)
            assert abs(wrong - time.time() - int(offset_s)) < 5, "the clock did not step"
            with informed_client(profile) as witness:
                yield from check(client, witness, check.__name__)


if __name__ == "__main__":
    actions: dict[str, Callable[..., Iterator[str]]] = {
        "new-clients": new_clients,
        "corrected": corrected,
    }
    print(json.dumps(Counter(actions[sys.argv[1]](Path(sys.argv[2]), *sys.argv[3:]))))
