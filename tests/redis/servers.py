"""Clusters, Redis gateways and Valkey servers on loopback."""

from __future__ import annotations

import functools
import http.client
import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness import (
    NODES,
    PATIENCE,
    ROOT,
    Build,
    Cluster,
    await_output,
    lay_out,
    reserve_port,
    running,
    wait_for,
)

HOST = "127.0.0.1"
SEED = int(os.environ.get("FIRST_SEED") or 1)


@dataclass(frozen=True)
class Server:
    """A process that speaks the Redis protocol."""

    port: int
    process: subprocess.Popen[bytes]
    # The path of its output, without the suffix `.out` or `.err`.
    log: Path

    @property
    def url(self) -> str:
        return f"redis://{HOST}:{self.port}"

    def client(self, **options: Any) -> redis.Redis:
        """A client that never repeats a command. Use it in a `with` block."""
        defaults: dict[str, Any] = {"socket_timeout": PATIENCE, "retry": Retry(NoBackoff(), 0)}
        return redis.Redis(HOST, self.port, **(defaults | options))

    def metric(self, series: str) -> int:
        """The value of a gateway's metric, given its name after `annulet_gateway_redis_`."""
        address = json.loads(self.log.with_suffix(".out").read_text())["url"].partition("//")[2]
        with closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        return sum(map(int, re.findall(rf"(?m)^annulet_gateway_redis_{series} (\d+)$", text)))


def outcome_of(error: redis.ResponseError) -> str:
    """Classifies an error reply during an outage. Any other error is raised."""
    if isinstance(error, redis.exceptions.TryAgainError):
        return "not_applied"
    if str(error).startswith("UNKNOWN "):
        return "unknown"
    raise error


@functools.cache
def tool(program: str) -> str:
    """Returns the path of a program, and installs the program if necessary."""
    return subprocess.check_output([ROOT / "scripts/tool.sh", program], text=True).strip()


@contextmanager
def run_cluster(directory: Path) -> Iterator[Cluster]:
    build = Build.current()
    lay_out(build, directory / "cluster", partitions=16)
    with Cluster(build, directory / "cluster") as cluster:
        cluster.start(*NODES)
        cluster.await_feature_level(build)
        yield cluster


def create_bucket(cluster: Cluster, mode: str = "strong") -> str:
    """Creates an empty bucket and returns its name."""
    name = f"{mode}-{os.urandom(4).hex()}"
    cluster.cli("bucket", "create", name, "--mode", mode)
    return name


@contextmanager
def run_gateway(cluster: Cluster, *flags: object, timeout: str | None = "30s") -> Iterator[Server]:
    """Runs a gateway. The timeout is generous because the machine may be busy; `None` sets none."""
    with ExitStack() as stack:
        port = reserve_port(stack)
        log = cluster.root / f"gateway-{port}"
        addresses = ("--listen", f"{HOST}:0", "--redis", f"{HOST}:{port}")
        flags += ("--timeout", timeout) if timeout else ()
        flags += () if "--token-file" in flags else ("--no-auth",)
        command = cluster.build.command("--json", "gateway", *addresses, *flags)
        process = stack.enter_context(running(command, log, cluster.build.env(cluster.profile)))
        await_output(process, log, f"{HOST}:{port}")
        yield Server(port, process, log)


@contextmanager
def run_valkey(directory: Path, *flags: object, program: str = "valkey-server") -> Iterator[Server]:
    with ExitStack() as stack:
        port = reserve_port(stack)
        log = directory / f"valkey-{port}"
        options = ("--bind", HOST, "--port", port, "--dir", directory, "--save", "", *flags)
        process = stack.enter_context(running([tool(program), *map(str, options)], log))

        def is_ready() -> bool:
            printed = log.with_suffix(".out").read_text()
            assert process.poll() is None, printed + log.with_suffix(".err").read_text()
            return "Ready to accept connections" in printed

        wait_for("Valkey", is_ready)
        yield Server(port, process, log)
