"""Runs the containers of a manifest as local processes.

A container's host name becomes a port on loopback, and each of its mounts becomes a directory.
"""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import ssl
import subprocess
from collections.abc import Iterable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import PATIENCE, ROOT, Build, check_no_refusals, execute, reserve_port, running

CHART = str(ROOT / "deploy/helm/annulet")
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
    """Stands in for the container runtime and its network.

    Leaving `with` kills all processes, and fails if a node has refused a request.
    """

    def __init__(self, build: Build, root: Path, addresses: Iterable[str]) -> None:
        self.build = build
        self.root = root
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._resources = ExitStack()
        self.local = {address: self._reserve() for address in addresses}

    def __enter__(self) -> Engine:
        return self

    def __exit__(self, raised: object, *_details: object) -> None:
        self._resources.close()
        if raised is None:
            for log in self.root.glob("*.err"):
                check_no_refusals(log.read_text())

    def _reserve(self) -> str:
        return f"127.0.0.1:{reserve_port(self._resources)}"

    def translate(self, container: Container, text: str) -> str:
        """Replaces the addresses and paths in a text with those of this machine."""
        host = container.address.rpartition(":")[0]
        own = (address for address in self.local if address.startswith(f"{host}:"))
        listen = {address.replace(host, "0.0.0.0"): self.local[address] for address in own}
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

    def hook(self, container: Container, args: list[str], grace_seconds: float) -> int:
        """Like `exec`, but returns the exit code."""
        return execute(*self._command(container, args), code=None, timeout=grace_seconds).returncode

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


def follow_manual(build: Build, cwd: Path, page: str, section: str, prelude: str = "") -> None:
    """Runs the first block of commands in a section of the manual, after `prelude`."""
    text = (ROOT / "docs/operations" / page).read_text()
    block = re.findall(r"(?s)```sh\n(.*?)```", text.split(f"## {section}\n")[1])[0]
    env = build.env()
    env["PATH"] = f"{build.binary.parent}{os.pathsep}{env['PATH']}"
    execute(["bash", "-euc", prelude + block], env, cwd=cwd)


def follow_gateway_manual(engine: Engine, section: str, prelude: str = "") -> None:
    follow_manual(engine.build, engine.root, "gateway.md", section, prelude)


def check_redis(engine: Engine, address: str, ca: Path, tokens: Path) -> None:
    """Sets the key `r` to `v` through a gateway, which must have TLS and require the password."""
    tls = ssl.create_default_context(cafile=ca)
    host, port = engine.local[address].split(":")
    password = tokens.read_text().strip()
    with (
        socket.create_connection((host, int(port)), PATIENCE) as plain,
        tls.wrap_socket(plain, server_hostname=address.split(":")[0]) as connection,
        connection.makefile("rb") as replies,
    ):
        connection.sendall(f"GET r\r\nAUTH default {password}\r\nSET r v\r\n".encode())
        lines = [replies.readline() for _ in range(3)]
        connection.sendall(b"INFO memory\r\n")
        info = replies.read(int(replies.readline()[1:]))
    # The guide's certificate is scoped.
    assert b"maxmemory_policy:" in info and b"used_memory" not in info, info
    assert [line.split()[0] for line in lines] == [b"-NOAUTH", b"+OK", b"+OK"], lines


def wait_arguments(nodes: int) -> list[str]:
    return ["--json", "cluster", "status", "--wait", f"--nodes={nodes}", "--timeout=110"]


def member_ids(status: str) -> set[str]:
    """The members in the output of `wait_arguments`, which must all hold data."""
    members: list[dict[str, Any]] = json.loads(status)["members"]
    assert all(member["state"] == "up" and member["share"] > 0 for member in members), members
    return {member["id"] for member in members}
