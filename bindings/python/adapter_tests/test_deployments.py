"""The adapters under Gunicorn and Celery, which fork after the application has connected."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from harness import NODES, PATIENCE, ROOT, Cluster, execute, wait_for
from upstream import STRONG

REQUESTS_PER_STEP = 120
# Reached in the last of the six steps.
LIMIT = 650
# Without a circuit breaker, each of these requests would wait for seconds, and all of them together
# for several times `PATIENCE`.
OUTAGE_ROUNDS = 200
OUTAGE_URL = "annulet:///web?timeout_ms=5000"
OUTAGE_USERS = 10
BROWSERS = 32
FLOOD = 1000


@contextmanager
def serving(*command: str, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a Python module. SIGTERM makes it stop its children too."""
    with subprocess.Popen([sys.executable, "-m", *command], **options) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def gunicorn(worker_class: str, url: str = STRONG, workers: int = 4) -> Iterator[int]:
    """Serves the example site, and yields its port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with serving(
            *("gunicorn", "--preload", "--workers", str(workers), "--worker-class", worker_class),
            *("--bind", f"fd://{listener.fileno()}", "--no-control-socket", "--timeout", "120"),
            *("--pythonpath", str(ROOT / "examples/python"), "preloaded_site:application"),
            env={
                **os.environ,
                "CACHE_URL": url.replace("/web", "/cache"),
                "WEB_URL": url,
                "SEARCH_LIMIT": f"{LIMIT}/day",
            },
            pass_fds=[listener.fileno()],
        ):
            # If Gunicorn exits, requests are now refused instead of hanging.
            listener.close()
            yield port


def request(
    port: int, path: str, cookie: str = "", form: str | None = None
) -> tuple[int, str, str]:
    """Returns the status, the body and the cookie."""
    headers = {"Cookie": cookie, "Content-Type": "application/x-www-form-urlencoded"}
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request("GET" if form is None else "POST", path, form, headers)
        response = connection.getresponse()
        cookie = response.getheader("Set-Cookie", "").partition(";")[0]
        return response.status, response.read().decode(), cookie


def login(port: int, name: str) -> str:
    status, body, cookie = request(port, "/login", form=f"name={name}")
    assert (status, body) == (200, "welcome")
    return cookie


@pytest.mark.parametrize("worker_class", ["sync", "gevent"])
def test_a_site_keeps_its_logins_and_an_exact_limit_while_servers_crash(
    cluster: Cluster, worker_class: str
) -> None:
    steps = [(change, node) for node in (1, 2, 3) for change in (cluster.kill, cluster.start)]
    statuses: Counter[int] = Counter()
    with gunicorn(worker_class) as port, ThreadPoolExecutor(8) as browsers:
        searcher = login(port, worker_class)
        logins = {worker_class: searcher}
        for number, (change, node) in enumerate(steps):
            searches = [
                browsers.submit(request, port, "/search", searcher)
                for _ in range(REQUESTS_PER_STEP)
            ]
            # The change happens while requests are in flight.
            searches[10].result()
            change(node)
            logins |= {name: login(port, name) for name in (f"{number}-{n}" for n in range(5))}
            statuses.update(search.result()[0] for search in searches)
            for name, cookie in logins.items():
                assert request(port, "/", cookie)[:2] == (200, f"hello {name}")
    assert statuses == {200: LIMIT, 429: len(steps) * REQUESTS_PER_STEP - LIMIT}


@contextmanager
def outage(cluster: Cluster, kind: str) -> Iterator[None]:
    if kind == "crash":
        cluster.kill(*NODES)
    else:
        cluster.send_signal(signal.SIGSTOP, *NODES)
    try:
        yield
    finally:
        if kind == "crash":
            cluster.start(*NODES)
        else:
            cluster.send_signal(signal.SIGCONT, *NODES)


@pytest.mark.parametrize(
    ("worker_class", "kind"), [("sync", "crash"), ("sync", "hang"), ("gevent", "hang")]
)
def test_a_site_stays_up_through_a_full_outage_and_a_flood_on_one_key(
    cluster: Cluster, worker_class: str, kind: str
) -> None:
    def visit(page: tuple[str, str]) -> tuple[str, int]:
        path, name = page
        status, body, cookie = request(port, path, logins[name])
        assert status != 401 and not cookie, "the user was logged out"
        assert (path, status) != ("/", 200) or body == f"hello {name}"
        return path, status

    def browse(pages: list[tuple[str, str]]) -> Iterator[tuple[str, int]]:
        return browsers.map(visit, pages, timeout=PATIENCE)

    names = [f"{worker_class}-{kind}-{number}" for number in range(OUTAGE_USERS)]
    homes = [("/", name) for name in names] * (OUTAGE_ROUNDS // OUTAGE_USERS)
    with (
        gunicorn(worker_class, OUTAGE_URL, workers=8) as port,
        ThreadPoolExecutor(BROWSERS) as browsers,
    ):
        logins = {name: login(port, name) for name in names}
        flood = browse([("/search", names[0])] * FLOOD)
        # The outage begins while increments are in flight.
        searches = Counter(next(flood) for _ in range(100))
        with outage(cluster, kind):
            searches.update(flood)
            expected = {"/about": 200, "/news": 200, "/": 503, "/search": 503}
            answers = Counter(browse([(path, name) for _, name in homes for path in expected]))
            assert answers == dict.fromkeys(expected.items(), OUTAGE_ROUNDS)
        wait_for("every worker to resume", lambda: set(browse(homes)) == {("/", 200)})
        mixed = [("/search", names[0]), ("/about", names[1])]
        after = Counter(browse(mixed * FLOOD))
    assert after.pop(("/about", 200)) == FLOOD
    assert {status for _, status in searches + after} == {200, 429, 503}
    # A request that failed in flight may have been counted. Each browser had at most one in flight
    # when the outage began.
    uncertain = BROWSERS + after["/search", 503]
    assert LIMIT - uncertain <= (searches + after)["/search", 200] <= LIMIT
    print(f"searches until the recovery: {dict(searches)}; afterwards: {dict(after)}")


def test_the_children_of_a_celery_worker_count_exactly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("queue", "control", "results"):
        (tmp_path / name).mkdir()
    with serving(
        *("celery", "--app", "celery_tasks", "worker", "--pool", "prefork", "--concurrency", "3"),
        *("--without-mingle", "--without-gossip", "--without-heartbeat"),
    ) as worker:
        results = json.loads(execute([sys.executable, "-m", "celery_tasks"]).stdout)
    counts, processes = zip(*results, strict=True)
    assert sorted(counts) == list(range(1, 31))
    assert worker.pid not in processes and len(set(processes)) >= 6
