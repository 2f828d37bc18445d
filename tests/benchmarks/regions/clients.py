"""What the client processes do. Times are those of the machine's monotonic clock."""

from __future__ import annotations

import http.client
import os
import random
import re
import signal
import ssl
import statistics
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from annulet import sync

BATCH = 50
PATIENCE = 180


class Call(NamedTuple):
    start: float
    seconds: float
    has_failed: bool


def names(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{number}" for number in range(count)]


def fill(keys: list[str], size: int, level: str | None = None, bucket: str = "default") -> None:
    with sync.connect(timeout=20) as client:
        for first in range(0, len(keys), BATCH):
            entries = {key: os.urandom(size) for key in keys[first : first + BATCH]}
            client.bucket(bucket).multi_put(entries, level=level)


def put_for(prefix: str, size: int, seconds: float) -> int:
    """Writes new keys as fast as the region takes them, and returns their number."""
    count, end = 0, time.monotonic() + seconds
    with sync.connect(timeout=20) as client:
        while time.monotonic() < end:
            entries = {f"{prefix}-{count + n}": os.urandom(size) for n in range(BATCH)}
            client.bucket("default").multi_put(entries)
            count += BATCH
    return count


def put_at_rate(size: int, bytes_per_second: float, stop: Path) -> int:
    """Writes the keys `k-0`, `k-1`, ... until the file exists, and returns their number."""
    count = 0
    with sync.connect(timeout=20) as client:
        start = time.monotonic()
        while not stop.exists():
            client.bucket("default").put(f"k-{count}", os.urandom(size))
            count += 1
            time.sleep(max(0, start + count * size / bytes_per_second - time.monotonic()))
    return count


def use(bucket: str, keys: list[str], size: int, rate: float, stop: Path) -> list[Call]:
    """Gets and puts random keys in turn, at up to `rate` calls a second, until the file exists."""
    calls: list[Call] = []
    with sync.connect() as client:
        handle = client.bucket(bucket)
        handle.get(keys[0], timeout=10)
        while not stop.exists():
            key, value, start = random.choice(keys), os.urandom(size), time.monotonic()
            try:
                handle.put(key, value) if len(calls) % 2 else handle.get(key)
                has_failed = False
            except sync.Error as error:
                print(f"{key} failed after {time.monotonic() - start:.2f} s: {error!r}")
                has_failed = True
            calls.append(Call(start, time.monotonic() - start, has_failed))
            time.sleep(max(0, start + 1 / rate - time.monotonic()))
    return calls


def put_sessions(bucket: str, count: int) -> None:
    """Writes ten values of 2 kB a second, each of which expires after three seconds."""
    with sync.connect(timeout=20) as client:
        for key in names("session", count):
            client.bucket(bucket).put(key, os.urandom(2000), ttl=3)
            time.sleep(0.1)


def metric(addresses: list[str], certs: Path, client: str, name: str) -> float:
    tls = ssl.create_default_context(cafile=certs / "ca.pem")
    tls.load_cert_chain(certs / f"{client}.pem", certs / f"{client}.key")
    total = 0.0
    for address in addresses:
        with closing(http.client.HTTPSConnection(address, context=tls, timeout=20)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        (value,) = re.findall(rf"(?m)^annulet_{name} (\S+)$", text)
        total += float(value)
    return total


def await_keys(keys: list[str], pause: float = 0.2) -> float:
    """Returns the time at which this region had all keys."""
    deadline = time.monotonic() + PATIENCE
    with sync.connect(timeout=20) as client:
        for first in range(0, len(keys), BATCH):
            batch, bucket = keys[first : first + BATCH], client.bucket("default")
            while not all(isinstance(entry, sync.Entry) for entry in bucket.multi_get(batch)):
                assert time.monotonic() < deadline, f"{batch[0]} or a later key did not arrive"
                time.sleep(pause)
        return time.monotonic()


def put_and_die(key: str, at: float) -> None:
    client = sync.connect()
    time.sleep(max(0, at - time.monotonic()))
    client.bucket("default").put(key, "value")
    os.kill(os.getpid(), signal.SIGKILL)


def increment(bucket: str, start: float, seconds: float) -> tuple[int, int]:
    """Increments a key once a second on average. Returns the numbers of calls and of failures."""
    calls = failures = 0
    with sync.connect() as client:
        client.bucket(bucket).get("counter", timeout=10)
        time.sleep(max(0, start - time.monotonic()))
        while time.monotonic() < start + seconds:
            calls += 1
            try:
                client.bucket(bucket).increment("counter", 1)
            except sync.Error:
                failures += 1
            time.sleep(random.expovariate(1))
    return calls, failures


def django_session(bucket: str, count: int) -> tuple[float, float]:
    """The median seconds that it takes to read a session, and to read and change it."""
    from django.conf import settings

    cache = {"BACKEND": "annulet.django.AnnuletCache", "LOCATION": f"annulet:///{bucket}"}
    settings.configure(CACHES={"default": cache}, SECRET_KEY="benchmark")
    from annulet.django_sessions import SessionStore

    created = SessionStore()
    created["visits"] = 0
    created.save()
    reads, changes = [], []
    for _ in range(count):
        session, start = SessionStore(created.session_key), time.monotonic()
        session["visits"] += 1
        reads.append(time.monotonic() - start)
        session.save()
        changes.append(time.monotonic() - start)
    return statistics.median(reads), statistics.median(changes)
