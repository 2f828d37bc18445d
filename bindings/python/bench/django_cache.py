"""Measures Django's cache API on Annulet and on Django's own Redis backend: `make bench-django`.

All servers and clients run on this machine. Each round measures every backend in turn.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import os
import socket
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import django
import redis
from django.conf import settings
from django.core.cache import caches
from harness import Build, running, wait_for
from nodes import cluster

KEYS = [f"key:{number}" for number in range(1000)]
VALUE = "x" * 1000
# The operation, the number of processes, and the number of asyncio tasks in each.
CELLS = [
    ("get", 1, 0),
    ("set", 1, 0),
    ("get", 4, 0),
    ("set", 4, 0),
    ("aget", 1, 64),
    ("aset", 1, 64),
]
# The name, and whether the server uses TLS and fsync.
REDIS_SERVERS = [
    ("Redis: 1 server, mTLS, fsync", True, True),
    ("Redis: 1 server, mTLS, memory only", True, False),
    ("Redis: 1 server, no TLS, memory only", False, False),
]


@contextmanager
def redis_server(root: Path, *, tls: bool, fsync: bool) -> Iterator[dict[str, Any]]:
    """Runs one Redis server, and yields its cache settings."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    data, certs = root / f"redis-{port}", root / "certs"
    data.mkdir()
    command = ["redis-server", "--bind", "127.0.0.1", "--dir", str(data), "--save", ""]
    if fsync:
        command += ["--appendonly", "yes", "--appendfsync", "always"]
    if tls:
        command += ["--port", "0", "--tls-port", str(port), "--tls-protocols", "TLSv1.3"]
        command += ["--tls-ca-cert-file", str(certs / "ca.pem")]
        command += ["--tls-cert-file", str(certs / "node-1.pem")]
        command += ["--tls-key-file", str(certs / "node-1.key")]
        files = {"ssl_ca_certs": "ca.pem", "ssl_certfile": "admin.pem", "ssl_keyfile": "admin.key"}
        query = urlencode({name: certs / file for name, file in files.items()})
        url = f"rediss://127.0.0.1:{port}?{query}"
    else:
        command += ["--port", str(port)]
        url = f"redis://127.0.0.1:{port}"

    def is_ready() -> bool:
        with suppress(redis.ConnectionError), redis.Redis.from_url(url) as client:
            return bool(client.ping())
        return False

    with running(command, data / "log"):
        wait_for("Redis", is_ready)
        yield {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}


def rate(alias: str, operation: str, tasks: int, seconds: float, barrier: Any) -> float:
    """The calls per second of one process, after it has connected."""
    cache = caches[alias]
    call = getattr(cache, operation)
    arguments, expected = ((VALUE,), None) if operation.endswith("set") else ((), VALUE)
    cache.get_many(KEYS[:100])
    barrier.wait()
    start, calls = time.perf_counter(), 0

    def keys() -> Iterator[str]:
        nonlocal calls
        # Processes start at different keys, and tasks share the counter, so writes rarely collide.
        first = os.getpid() * 251
        while time.perf_counter() - start < seconds:
            calls += 1
            yield KEYS[(first + calls) % len(KEYS)]

    async def task() -> None:
        for key in keys():
            assert await call(key, *arguments) == expected

    async def all_tasks() -> None:
        await asyncio.gather(*(task() for _ in range(tasks)))

    if tasks:
        asyncio.run(all_tasks())
    else:
        for key in keys():
            assert call(key, *arguments) == expected
    return calls / (time.perf_counter() - start)


def measure(aliases: list[str], rounds: int, seconds: float) -> dict[str, list[list[float]]]:
    """The rates of each backend: for each cell, one per round."""
    rates: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in CELLS])
    context = multiprocessing.get_context("fork")
    with context.Manager() as manager:
        for alias in aliases:
            caches[alias].set_many(dict.fromkeys(KEYS, VALUE))
        for _ in range(rounds):
            for number, (operation, processes, tasks) in enumerate(CELLS):
                for alias in aliases:
                    work = (alias, operation, tasks, seconds, manager.Barrier(processes))
                    with context.Pool(processes) as pool:
                        rates[alias][number].append(sum(pool.starmap(rate, [work] * processes, 1)))
    return rates


def software() -> str:
    server = subprocess.check_output(["redis-server", "--version"], text=True).split(" sha=")[0]
    packages = ", ".join(f"{name} {version(name)}" for name in ("django", "redis", "hiredis"))
    return f"{server}; {packages}."


def report(rates: dict[str, list[list[float]]]) -> None:
    print(f"Calls per second, median (range); 1,000-byte values; {os.cpu_count()} cores.")
    print(software(), end="\n\n")
    titles = [
        f"{operation}, {tasks} tasks" if tasks else f"{operation}, {processes} proc."
        for operation, processes, tasks in CELLS
    ]
    print_table(titles, rates)


def print_table(titles: list[str], rates: dict[str, list[list[float]]]) -> None:
    print("| backend |", " | ".join(titles), "|\n" + "|---" * (len(titles) + 1) + "|")
    for alias, cells in rates.items():
        shown = (f"{statistics.median(c):,.0f} ({min(c):,.0f}-{max(c):,.0f})" for c in cells)
        print("|", alias, "|", " | ".join(shown), "|")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=3, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with cluster(Build.current()) as nodes, ExitStack() as servers:
        backends = {}
        for mode in ("strong", "lww"):
            nodes.cli("bucket", "create", mode, "--mode", mode)
            backends[f"Annulet {mode}: 3 replicas, quorum, mTLS, fsync"] = {
                "BACKEND": "annulet.django.AnnuletCache",
                "LOCATION": f"annulet:///{mode}",
                "OPTIONS": {"profile": nodes.profile, "timeout": 30},
            }
        for alias, tls, fsync in REDIS_SERVERS:
            backends[alias] = servers.enter_context(redis_server(nodes.root, tls=tls, fsync=fsync))
        settings.configure(
            CACHES={name: {**one, "TIMEOUT": 86400} for name, one in backends.items()}
        )
        django.setup()
        report(measure(list(backends), options.rounds, options.seconds))


if __name__ == "__main__":
    main()
