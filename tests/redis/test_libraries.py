"""Rate limiters and locks are exact through two gateways with default settings, while a node is
killed. The tests check the application's result, because some libraries hide errors."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness import PATIENCE, ROOT, Cluster, execute, running, wait_for
from servers import HOST, Server, create_bucket, run_gateway, tool

CLIENTS = Path(__file__).parent / "clients"
WORKERS = 4
# Each worker makes ATTEMPTS attempts, and a limiter admits LIMIT of all workers' attempts.
ATTEMPTS, LIMIT = 60, 150
LIMITERS = ["laravel-throttle", "django-ratelimit", "flask-limiter", "rate-limit-redis"]
LOCKS = ["laravel-lock", "django-redis-lock", "redis-py-lock", "redlock"]


def program(name: str) -> list[str]:
    if name.startswith("laravel"):
        return [tool("php"), str(CLIENTS / "laravel.php")]
    if name in ("rate-limit-redis", "redlock"):
        execute([str(ROOT / "scripts/node.sh"), "prepare", str(CLIENTS)], timeout=900)
        return ["node", str(CLIENTS / "limits.mjs")]
    return [sys.executable, str(CLIENTS / "limits_and_locks.py")]


@pytest.mark.parametrize("name", [*LIMITERS, *LOCKS, "django-redis-incr"])
def test_a_library_is_exact_while_a_node_is_killed(
    own_cluster: Cluster, tmp_path: Path, name: str
) -> None:
    """A worker prints a line for each attempt: a limiter's verdict as 1 or 0, or a counter's new
    value. Under a lock, it increments the counter with a read and a write."""
    database, command = f"--db=0={create_bucket(own_cluster)}", program(name)
    logs = [tmp_path / f"worker-{number}" for number in range(WORKERS)]

    def results() -> list[int]:
        return [int(line) for log in logs for line in log.with_suffix(".out").read_text().split()]

    with ExitStack() as stack:
        gateways = [
            stack.enter_context(run_gateway(own_cluster, database, timeout=None)) for _ in range(2)
        ]
        workers: list[subprocess.Popen[bytes]] = []
        for number, log in enumerate(logs):
            arguments = [name, HOST, gateways[number % 2].port, ATTEMPTS, LIMIT]
            workers.append(stack.enter_context(running([*command, *map(str, arguments)], log)))

        def is_under_way() -> bool:
            return len(results()) >= 20 or any(worker.poll() for worker in workers)

        wait_for("the first attempts", is_under_way)
        own_cluster.kill(2)
        done_at_kill = len(results())
        for worker, log in zip(workers, logs, strict=True):
            assert worker.wait(PATIENCE) == 0, log.with_suffix(".err").read_text()
        assert [gateway.metric("refusals_total.*") for gateway in gateways] == [0, 0]
    assert done_at_kill < LIMIT
    if name in LIMITERS:
        assert (len(results()), sum(results())) == (WORKERS * ATTEMPTS, LIMIT)
    else:
        assert sorted(results()) == list(range(1, WORKERS * ATTEMPTS + 1))


def test_phpredis_raises_a_refusal(gateway: Server) -> None:
    arguments = ["laravel-queue", HOST, str(gateway.port), "1", "1"]
    done = execute([*program("laravel"), *arguments], code=255)
    assert "RedisException: UNSUPPORTED" in done.stdout + done.stderr


def test_laravels_cache_tags_work(server: Server) -> None:
    arguments = ["laravel-tags", HOST, str(server.port), "3", "1"]
    assert execute([*program("laravel"), *arguments]).stdout.split() == ["1"] * 3


def test_laravel_admits_five_of_a_hundred_logins(server: Server) -> None:
    arguments = ["laravel-attempt", HOST, str(server.port), "100", "5"]
    assert execute([*program("laravel"), *arguments]).stdout.split() == ["1"] * 5 + ["0"] * 95
