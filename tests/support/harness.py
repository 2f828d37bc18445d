"""Builds of Annulet, and clusters of real server processes with TLS on loopback."""

from __future__ import annotations

import http.client
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
COMPAT = ROOT / "tests/compat"
# The limit of every wait, in seconds. It is generous because only a failing test reaches it.
PATIENCE = 60
NODES = (1, 2, 3)
PURGED = "annulet_purged_records_total"
TOKEN = "the-token-of-the-tests"
GATEWAY_ENV = {"ANNULET_GATEWAY_TOKEN": TOKEN}
# Small disk requirements and quick hint delivery.
LIMITS = """\
disk_ballast_bytes = 0
disk_reserve_bytes = 16777216
deliver_ms = 20
"""

# Variables that would point a command at the user's own cluster, or change its output.
USER_SETTINGS = {"RUST_LOG"} | {
    f"ANNULET_{name}"
    for name in ("URL", "SEEDS", "CA", "CERT", "KEY", "ADDRESS_MAP", "GATEWAY_TOKEN")
}

T = TypeVar("T")


@dataclass(frozen=True)
class Release:
    commit: str
    feature_level: int


# By version, oldest first.
RELEASES = {
    version: Release(commit[:7], int(level))
    for version, commit, level in re.findall(
        r"(?m)^(\d\S+) (\w+) (\d+)$", (COMPAT / "releases.txt").read_text()
    )
}


def wait_for(what: str, probe: Callable[[], T | None]) -> T:
    """Polls until `probe` returns a true value, and returns that value."""
    deadline = time.monotonic() + PATIENCE
    while not (found := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.03)
    return found


def reserve_port(stack: ExitStack) -> int:
    """Returns a free loopback port. On Linux it stays reserved until `stack` closes."""
    holder = stack.enter_context(socket.socket())
    holder.bind(("127.0.0.1", 0))
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    port: int = holder.getsockname()[1]
    # Only Linux lets a server bind beside this socket.
    if sys.platform != "linux":
        holder.close()
    return port


@contextmanager
def running(
    command: list[str], log: Path, env: dict[str, str] | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a process for the duration of the block. Its stdout and stderr go beside `log`."""
    with log.with_suffix(".out").open("wb") as out, log.with_suffix(".err").open("ab") as err:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=out, stderr=err, env=env
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def check_no_refusals(log: str) -> None:
    """Fails if a node's log has a request that the node refused."""
    refusals = [line for line in log.splitlines() if "refused a request" in line]
    assert not refusals, refusals


def await_output(process: subprocess.Popen[bytes], log: Path, marker: str) -> list[Any]:
    """Waits until a process from `running` prints `marker`, and returns its JSON lines."""

    def printed() -> list[Any] | None:
        assert process.poll() is None, log.with_suffix(".err").read_text()
        text = log.with_suffix(".out").read_text()
        if marker not in text or not text.endswith("\n"):
            return None
        return [json.loads(line) for line in text.splitlines()]

    return wait_for(f"{marker} from {log}", printed)


@dataclass(frozen=True)
class Build:
    """One version of the product."""

    binary: Path
    source: Path = ROOT
    # The directory of its Python package. None means the installed package.
    python: Path | None = None
    # A key of RELEASES. None means the current build.
    version: str | None = None
    # Additional environment variables of its processes.
    variables: tuple[tuple[str, str], ...] = ()

    @staticmethod
    def current() -> Build:
        if not os.environ.get("ANNULET_BIN"):
            raise RuntimeError("set ANNULET_BIN to the annulet binary under test")
        return Build(Path(os.environ["ANNULET_BIN"]).resolve())

    @staticmethod
    def released(version: str) -> Build:
        found = subprocess.check_output([ROOT / "scripts/released.sh", version], text=True)
        directory = Path(found.strip()).resolve()
        return Build(directory / "annulet", directory / "source", directory / "python", version)

    def command(self, *args: object) -> list[str]:
        return [str(self.binary), *map(str, args)]

    def env(self, profile: Path | None = None) -> dict[str, str]:
        env = {name: value for name, value in os.environ.items() if name not in USER_SETTINGS}
        env = {name: env[name] for name in env if not name.startswith("ANNULET_SERVER_")}
        # Always set, so that no command can fall back to the user's own cluster.
        env["ANNULET_PROFILE"] = str(profile or os.devnull)
        paths = (self.python or env.get("PYTHONPATH"), Path(__file__).parent)
        env["PYTHONPATH"] = os.pathsep.join(str(path) for path in paths if path)
        return env | dict(self.variables)

    def run(
        self, *args: object, profile: Path | None = None, code: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        """Runs the CLI and checks its exit code, unless `code` is None."""
        return execute(self.command(*args), self.env(profile), code)

    def has_command(self, *words: str) -> bool:
        return self.run("help", *words, code=None).returncode == 0

    def script(self, name: str, *args: object, timeout: float = 2 * PATIENCE) -> str:
        """Runs a script of tests/compat with this build's Python package."""
        command = [sys.executable, str(COMPAT / name), *map(str, args)]
        return execute(command, self.env(), timeout=timeout).stdout


def execute(
    command: list[str],
    env: dict[str, str] | None = None,
    code: int | None = 0,
    *,
    cwd: Path | None = None,
    timeout: float = 2 * PATIENCE,
) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        command,
        env=env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        cwd=cwd,
        timeout=timeout,
    )
    assert code in (None, done.returncode), (
        f"{' '.join(command)} exited with {done.returncode}, not {code}\n{done.stdout}{done.stderr}"
    )
    return done


def lay_out(
    build: Build, root: Path, nodes: int = 3, partitions: int = 256, regions: str | None = None
) -> list[Any]:
    """Has `annulet dev` write the configuration of empty nodes. Returns its output."""
    command = build.command("--json", "dev", "--nodes", nodes, "--port", 0, "--dir", root)
    command += ["--regions", regions] if regions else []
    with running(command, root, build.env()) as dev:
        printed = await_output(dev, root, '"ready"')
        dev.send_signal(signal.SIGINT)
        dev.wait(PATIENCE)
    shutil.rmtree(root / "certs")
    (root / "view.cache").unlink(missing_ok=True)
    for node in range(1, nodes + 1):
        shutil.rmtree(root / f"node-{node}/data")
        config = root / f"node-{node}/server.toml"
        config.write_text(re.sub(r"disk_ballast_bytes = .*\n", "", config.read_text()) + LIMITS)
    substitute(root / "cluster.toml", r"(?m)^partitions = \d+$", f"partitions = {partitions}")
    return printed


def substitute(path: Path, pattern: str, replacement: str) -> None:
    path.write_text(re.sub(pattern, replacement, path.read_text()))


class Cluster:
    """Runs the nodes of an `annulet dev` directory, with new ports and new certificates.

    Each node can run a different build. Leaving the `with` block kills all nodes.
    """

    def __init__(self, build: Build, root: Path) -> None:
        self.build = build
        self.root = root
        self.profile = root / "profile.toml"
        self.addresses: dict[int, str] = {}
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._resources = ExitStack()

    def __enter__(self) -> Cluster:
        members = (self.root / "cluster.toml").read_text()
        (cluster,) = re.findall(r'(?m)^cluster = "(\w+)"$', members)
        self.build.run("cert", "ca", "--dir", self.root / "certs", "--cluster", cluster)
        self.build.run("cert", "admin", "admin", "--dir", self.root / "certs")
        old = re.findall(r'(?m)^address = "(.+)"$', members)
        new = {address: self._prepare(node) for node, address in enumerate(old, 1)}
        for path in [*self.root.glob("*.toml"), *self.root.glob("node-*/server.toml")]:
            path.write_text(re.sub(r"127\.0\.0\.1:\d+", lambda at: new[at[0]], path.read_text()))
        return self

    def __exit__(self, *_raised: object) -> None:
        self._resources.close()

    def _prepare(self, node: int) -> str:
        """Gives a node a certificate and a free port, and returns its address."""
        certs = self.root / "certs"
        self.build.run("cert", "peer", f"node-{node}", "--host", "127.0.0.1", "--dir", certs)
        self.addresses[node] = f"127.0.0.1:{reserve_port(self._resources)}"
        return self.addresses[node]

    def config(self, node: int) -> Path:
        return self.root / f"node-{node}/server.toml"

    def configure_joiner(self, node: int) -> None:
        """Writes the configuration of an additional node, which joins through node 1."""
        text = self.config(1).read_text().replace("node-1", f"node-{node}")
        text = text.replace(self.addresses[1], self._prepare(node))
        self.config(node).parent.mkdir()
        self.config(node).write_text(
            re.sub(r"(?m)^cluster = .*$", f'join = ["{self.addresses[1]}"]', text)
        )

    def start(self, *nodes: int, build: Build | None = None) -> list[Any]:
        """Starts nodes, waits until they are ready, and returns their output."""
        for node in nodes:
            self.launch(node, build or self.build)
        return [line for node in nodes for line in self.await_ready(node)]

    def launch(self, node: int, build: Build) -> None:
        """Starts a node without waiting for it."""
        command = build.command("--json", "serve", "--config", self.config(node))
        started = running(command, self.config(node), build.env())
        self._processes[node] = self._resources.enter_context(started)

    def await_ready(self, node: int) -> list[Any]:
        printed = await_output(self._processes[node], self.config(node), '"address"')
        wait_for(f"node {node}", lambda: self.request(node, "GET", "/readyz")[0] == 200)
        return printed

    def stop(self, *nodes: int) -> None:
        """Shuts nodes down cleanly, which flushes their memtables to SST files."""
        for node in nodes:
            self._processes[node].terminate()
        for node in nodes:
            assert self._processes.pop(node).wait(PATIENCE) == 0, f"node {node} failed"

    def kill(self, *nodes: int) -> None:
        """Crashes nodes, which leaves their latest writes in the WAL."""
        for node in nodes:
            self._processes[node].kill()
        for node in nodes:
            self._processes.pop(node).wait(PATIENCE)

    def send_signal(self, number: int, *nodes: int) -> None:
        for node in nodes:
            process = self._processes[node]
            process.send_signal(number)
            if number == signal.SIGSTOP:
                # Its threads can still answer requests until all of them have stopped.
                os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def connection(self, node: int) -> http.client.HTTPSConnection:
        certs = self.root / "certs"
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(certs / "ca.pem")
        tls.load_cert_chain(certs / "admin.pem", certs / "admin.key")
        return http.client.HTTPSConnection(self.addresses[node], context=tls, timeout=PATIENCE)

    def request(
        self, node: int, method: str, path: str
    ) -> tuple[int, http.client.HTTPMessage, bytes]:
        with closing(self.connection(node)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def metric(self, node: int, name: str) -> float:
        """The value of one series. A series with labels is 0 until its first event."""
        text = self.request(node, "GET", "/metrics")[2].decode()
        found = re.search(rf"(?m)^{re.escape(name)} (\S+)$", text)
        assert found or "{" in name, f"node {node} has no metric {name}"
        return float(found[1]) if found else 0

    def cli(self, *args: object, code: int | None = 0) -> Any:
        """Runs a command against this cluster and returns its JSON result."""
        done = self.build.run("--json", *args, profile=self.profile, code=code)
        return json.loads(done.stdout or "null")

    def await_feature_level(self, build: Build) -> int:
        """Waits until the cluster is at the highest level of `build`, and returns that level."""

        def reached() -> int | None:
            status = build.run("--json", "cluster", "status", profile=self.profile)
            features = json.loads(status.stdout)["features"]
            return int(features["level"]) if features["level"] == features["target"] else None

        return wait_for("the feature level to rise", reached)

    def hints(self) -> int:
        """Counts the pending and quarantined hints on the nodes that are up."""
        members = [m for m in self.cli("cluster", "hints")["members"] if m["error"] is None]
        assert len(members) == len(self._processes), members
        return sum(m["aside"] + sum(owner["count"] for owner in m["waiting"]) for m in members)
