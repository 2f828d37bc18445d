"""Clusters, Redis gateways and Valkey servers on loopback."""

from __future__ import annotations

import functools
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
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

    @property
    def url(self) -> str:
        return f"redis://{HOST}:{self.port}"

    def client(self, **options: Any) -> redis.Redis:
        """A client that never repeats a command. Use it in a `with` block."""
        defaults: dict[str, Any] = {"socket_timeout": PATIENCE, "retry": Retry(NoBackoff(), 0)}
        return redis.Redis(HOST, self.port, **(defaults | options))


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
def run_gateway(cluster: Cluster, *flags: object, timeout: str = "30s") -> Iterator[Server]:
    """Runs a gateway. The default timeout is generous because the machine may be busy."""
    with ExitStack() as stack:
        port = reserve_port(stack)
        log = cluster.root / f"gateway-{port}"
        addresses = ("--listen", f"{HOST}:0", "--redis", f"{HOST}:{port}")
        command = cluster.build.command(
            "--json", "gateway", *addresses, "--timeout", timeout, *flags
        )
        process = stack.enter_context(running(command, log, cluster.build.env(cluster.profile)))
        await_output(process, log, f"{HOST}:{port}")
        yield Server(port, process)


@contextmanager
def run_valkey(directory: Path, *flags: object) -> Iterator[Server]:
    with ExitStack() as stack:
        port = reserve_port(stack)
        log = directory / f"valkey-{port}"
        options = ("--bind", HOST, "--port", port, "--dir", directory, "--save", "", *flags)
        process = stack.enter_context(running([tool("valkey-server"), *map(str, options)], log))

        def is_ready() -> bool:
            printed = log.with_suffix(".out").read_text()
            assert process.poll() is None, printed + log.with_suffix(".err").read_text()
            return "Ready to accept connections" in printed

        wait_for("Valkey", is_ready)
        yield Server(port, process)
