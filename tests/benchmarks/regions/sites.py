"""A cluster with three nodes in each region, set up as the manual says, and its clients."""

from __future__ import annotations

import json
import multiprocessing
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, ParamSpec, TypeVar

from harness import ROOT, Build, execute, running
from regions import clients
from regions.wan import Wan, enter

REGIONS = ("eu", "us", "ap")
ROUND_TRIP = 0.07
SETTLE_SECONDS = 300
IDLE_SECONDS = 10

P = ParamSpec("P")
T = TypeVar("T")


def become_client(namespace: str, profile: Path) -> None:
    enter(namespace)
    os.environ["ANNULET_PROFILE"] = str(profile)


class Sites:
    def __init__(self, build: Build, wan: Wan, root: Path, stack: ExitStack) -> None:
        self.build = build
        self.wan = wan
        self.root = root
        # The region in which the operator works.
        self.operator = wan.regions[0]
        self._stack = stack
        self._nodes: dict[str, subprocess.Popen[bytes]] = {}

    def address(self, region: str, node: int) -> str:
        return f"{self.wan.host(region)}:{7400 + node}"

    def _command(self, region: str, *args: object) -> list[str]:
        return ["ip", "netns", "exec", self.wan.namespace(region), *self.build.command(*args)]

    def run(self, line: str, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        command = self._command(self.operator, *line.split())
        env = self.build.env(self.root / "cluster/admin.toml")
        return execute(command, env, code, cwd=self.root, timeout=2 * SETTLE_SECONDS)

    def cli(self, line: str, code: int | None = 0) -> str:
        return self.run(line, code).stdout

    def status(self) -> Any:
        return json.loads(self.cli("--json cluster status"))

    def metric(self, region: str, name: str) -> float:
        """The sum over the running nodes of a region."""
        nodes = [at for at in self._nodes if at.startswith(f"{self.wan.host(region)}:")]
        certs = self.root / "cluster/certs"
        return self.submit(region, clients.metric, nodes, certs, region, name).result()

    def start(self, nodes: Sequence[tuple[str, int]]) -> None:
        """Configures and starts these nodes, without waiting for them."""
        regions = {self.address(region, node): region for region, node in nodes}
        hosts = " ".join(f"{at} --region {at}={region}" for at, region in regions.items())
        self.cli(f"init --data data {'--add' if self._nodes else ''} {hosts}")
        for region, node in nodes:
            self._launch(region, node, {})

    def restart(self, region: str, node: int, **variables: str) -> None:
        """Stops a node cleanly and starts it again, without waiting for it."""
        process = self._nodes[self.address(region, node)]
        process.terminate()
        process.wait()
        self._launch(region, node, variables)

    def _launch(self, region: str, node: int, variables: dict[str, str]) -> None:
        address = self.address(region, node)
        env = self.build.env() | {"ANNULET_SERVER_LIMITS_DISK_BALLAST_BYTES": "0"} | variables
        config = self.root / "cluster/servers" / address.replace(":", "-") / "server.toml"
        command = self._command(region, "serve", "--config", config)
        self._nodes[address] = self._stack.enter_context(running(command, config, env))

    def kill(self, address: str) -> None:
        self._nodes.pop(address).kill()

    def settle(self) -> None:
        self.cli(f"cluster status --wait --nodes {len(self._nodes)} --timeout {SETTLE_SECONDS}s")

    def submit(
        self, region: str, work: Callable[P, T], *args: P.args, **kwargs: P.kwargs
    ) -> Future[T]:
        """Runs a function in a new process, which has the region's network and profile."""
        client = (self.wan.namespace(region), self.root / f"cluster/certs/{region}.toml")
        pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), become_client, client)
        return self._stack.enter_context(pool).submit(work, *args, **kwargs)

    def meter(self) -> Callable[[], float]:
        """Returns a function for the WAN bytes from now on, less those of an idle cluster."""
        before = self.wan.bytes
        time.sleep(IDLE_SECONDS)
        start, started = self.wan.bytes, time.monotonic()
        idle_rate = (start - before) / IDLE_SECONDS
        return lambda: self.wan.bytes - start - idle_rate * (time.monotonic() - started)


@contextmanager
def sites(
    build: Build,
    regions: Sequence[str] = REGIONS,
    round_trip: float = ROUND_TRIP,
    spare: Sequence[str] = (),
) -> Iterator[Sites]:
    """Starts the cluster. Its bucket `default` reads and writes at `local_quorum`.

    The `spare` regions have a network but no nodes.
    """
    with ExitStack() as stack:
        parent = os.environ.get("BENCH_DIR") or ROOT / "target"
        root = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench.", dir=parent))
        wan = Wan([*regions, *spare], round_trip, stack)
        cluster = Sites(build, wan, Path(root).resolve(), stack)
        cluster.start([(region, node) for region in regions for node in (1, 2, 3)])
        cluster.cli(f"cluster found --timeout {SETTLE_SECONDS}s")
        cluster.settle()
        for region in regions:
            cluster.cli(f"cert client {region} --region {region}")
        cluster.cli("bucket set default --read local_quorum --write local_quorum")
        yield cluster
