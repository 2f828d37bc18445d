"""Measures whole Django requests under Gunicorn, on Annulet and on Django's own Redis backend.

Each request reads a session and two cached values. `make bench CASES=requests` runs this.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import socket
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from django_peers import REDIS_SERVERS, redis_server, software
from harness import Build
from nodes import cluster

WORKERS = 4
NEAR_CACHE = {"max_stale": 2, "max_bytes": 64 << 20}
# The page, and the number of browsers that request it in a loop.
CELLS = [(page, browsers) for browsers in (1, 8) for page in ("view", "change")]


@contextmanager
def gunicorn(engine: str, sessions: dict[str, Any], cache: dict[str, Any]) -> Iterator[int]:
    """Serves the site, and yields its port."""
    site = {"SESSION_ENGINE": engine, "CACHES": {"sessions": sessions, "default": cache}}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        command = [sys.executable, "-m", "gunicorn", "--preload", "--workers", str(WORKERS)]
        command += ["--bind", f"fd://{listener.fileno()}", "--no-control-socket"]
        command += ["--log-level", "warning", "--chdir", str(Path(__file__).parent)]
        process = subprocess.Popen(
            [*command, "django_site:application"],
            env={**os.environ, "SITE_SETTINGS": json.dumps(site, default=str)},
            pass_fds=[listener.fileno()],
        )
    try:
        yield port
    finally:
        process.terminate()
        process.wait()


def request(port: int, page: str, cookie: str = "") -> bytes:
    """Returns the response. `http.client` would take a large share of the machine."""
    head = f"GET /{page} HTTP/1.0\r\nHost: 127.0.0.1\r\nCookie: {cookie}\r\n\r\n"
    with socket.create_connection(("127.0.0.1", port), timeout=60) as connection:
        connection.sendall(head.encode())
        response = b"".join(iter(lambda: connection.recv(1 << 16), b""))
    if not response.startswith(b"HTTP/1.0 200"):
        raise RuntimeError(f"/{page} failed: {response[:100]!r}")
    return response


def rate(port: int, page: str, browsers: int, seconds: float) -> float:
    """The requests per second of all browsers, each with a session of its own."""

    def login(_: int) -> str:
        cookie: str = re.findall(r"sessionid=\w+", request(port, "login").decode())[0]
        # Every worker connects, and fills its near cache.
        for _ in range(10 * WORKERS):
            request(port, page, cookie)
        return cookie

    def browse(cookie: str) -> float:
        start, count = time.perf_counter(), 0
        while time.perf_counter() - start < seconds:
            request(port, page, cookie)
            count += 1
        return count / (time.perf_counter() - start)

    with ThreadPoolExecutor(browsers) as threads:
        cookies = list(threads.map(login, range(browsers)))
        return sum(threads.map(browse, cookies))


def measure(ports: dict[str, int], rounds: int, seconds: float) -> None:
    rates: dict[str, list[list[float]]] = defaultdict(lambda: [[] for _ in CELLS])
    for _ in range(rounds):
        for number, cell in enumerate(CELLS):
            for name, port in ports.items():
                rates[name][number].append(rate(port, *cell, seconds))
    print(f"Requests per second, median (range); {WORKERS} workers; {os.cpu_count()} cores.")
    print(software(), end="\n\n")
    print_table([f"{page}, {browsers} at once" for page, browsers in CELLS], rates)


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
        nodes.cli("bucket", "create", "sessions", "--mode", "strong")
        nodes.cli("bucket", "create", "pages", "--cache", "1GiB")

        def annulet(bucket: str, **more: object) -> dict[str, Any]:
            return {
                "BACKEND": "annulet.django.AnnuletCache",
                "LOCATION": f"annulet:///{bucket}",
                "OPTIONS": {"profile": nodes.profile, **more},
            }

        sites = {}
        for name, cache in (
            ("Annulet: 3 replicas, mTLS, fsync of sessions", annulet("pages")),
            ("the same with a near cache", annulet("pages", near_cache=NEAR_CACHE)),
        ):
            sites[name] = gunicorn("annulet.django_sessions", annulet("sessions"), cache)
        for name, tls, fsync in REDIS_SERVERS:
            redis = servers.enter_context(redis_server(nodes.root, tls=tls, fsync=fsync))
            sites[name] = gunicorn("django.contrib.sessions.backends.cache", redis, redis)
        ports = {name: servers.enter_context(site) for name, site in sites.items()}
        measure(ports, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
