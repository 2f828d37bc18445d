"""Runs the containers of a manifest as local processes.

A container's host name becomes a port on loopback, and each of its mounts becomes a directory.
"""

from __future__ import annotations

import http.client
import json
import ssl
import subprocess
from collections.abc import Iterable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import PATIENCE, Build, execute, reserve_port, running

# The machine's disk may be small or nearly full.
SMALL_DISK = {"disk_ballast_bytes": 0, "disk_reserve_bytes": 16 << 20, "disk_soft_percent": 100}


@dataclass
class Container:
    """The parts of a container's specification that its process sees."""

    # The address at which other containers reach it.
    address: str
    args: list[str]
    env: dict[str, str]
    mounts: dict[str, Path]


class Engine:
    """Stands in for the container runtime and its network. Leaving `with` kills all processes."""

    def __init__(self, build: Build, root: Path, addresses: Iterable[str]) -> None:
        self.build = build
        self.root = root
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._resources = ExitStack()
        self.local = {address: self._reserve() for address in addresses}

    def __enter__(self) -> Engine:
        return self

    def __exit__(self, *_raised: object) -> None:
        self._resources.close()

    def _reserve(self) -> str:
        return f"127.0.0.1:{reserve_port(self._resources)}"

    def translate(self, container: Container, text: str) -> str:
        """Replaces the addresses and paths in a text with those of this machine."""
        port = container.address.rpartition(":")[2]
        listen = {f"0.0.0.0:{port}": self.local[container.address]}
        for inside, outside in (self.local | listen | container.mounts).items():
            text = text.replace(inside, str(outside))
        return text

    def _command(self, container: Container, args: list[str]) -> tuple[list[str], dict[str, str]]:
        command = self.build.command(*(self.translate(container, arg) for arg in args))
        env = {name: self.translate(container, value) for name, value in container.env.items()}
        return command, env

    def log(self, container: Container) -> Path:
        return self.root / (container.address.partition(":")[0] + ".err")

    def start(self, container: Container) -> None:
        command, env = self._command(container, container.args)
        started = running(command, self.log(container), env)
        self.processes[container.address] = self._resources.enter_context(started)

    def stop(self, container: Container, grace_seconds: float) -> None:
        process = self.processes.pop(container.address)
        process.terminate()
        assert process.wait(grace_seconds) == 0, self.log(container).read_text()

    def kill(self, container: Container) -> None:
        process = self.processes.pop(container.address)
        process.kill()
        process.wait(PATIENCE)

    def exec(self, container: Container, *args: str) -> str:
        """Runs the binary in a container's environment, and returns its output."""
        return execute(*self._command(container, list(args))).stdout

    def get(self, container: Container, path: str, timeout_seconds: float) -> int | None:
        """The status of a request without a certificate, or None if there is no answer."""
        assert self.processes[container.address].poll() is None, self.log(container).read_text()
        # The kubelet does not verify the certificate either.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        address = self.local[container.address]
        connection = http.client.HTTPSConnection(address, context=tls, timeout=timeout_seconds)
        try:
            with closing(connection):
                connection.request("GET", path)
                return connection.getresponse().status
        except (OSError, http.client.HTTPException):
            return None


def wait_arguments(nodes: int) -> list[str]:
    return ["--json", "cluster", "status", "--wait", f"--nodes={nodes}", "--timeout=110"]


def member_ids(status: str) -> set[str]:
    """The members in the output of `wait_arguments`, which must all hold data."""
    members: list[dict[str, Any]] = json.loads(status)["members"]
    assert all(member["state"] == "up" and member["share"] > 0 for member in members), members
    return {member["id"] for member in members}
