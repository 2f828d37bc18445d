"""Servers of the scene, stopped for a while."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any


def send(process: int, name: str) -> None:
    """Sends a signal; a process that is to stop has stopped when this returns.

    The system stops its threads one after the other, each where it is in a moment.
    """
    os.kill(process, getattr(signal, f"SIG{name}"))
    while name == "STOP" and not all(map(has_stopped, Path(f"/proc/{process}/task").iterdir())):
        pass


def relay_signal(port: int, process: int, name: str) -> None:
    """Like `send`, from a system that cannot reach the process. See tests/platforms."""
    with socket.create_connection(("127.0.0.1", port)) as relay:
        relay.sendall(f"{process} {name}\n".encode())
        assert relay.recv(1)


def has_stopped(thread: Path) -> bool:
    # Behind the name, which may have anything in it.
    state = (thread / "stat").read_text().rpartition(")")[2].split()[0]
    return state == "T"


@contextmanager
def stopped(scene: dict[str, Any]) -> Iterator[None]:
    """The server that is by itself, while it does not answer."""
    process = scene["servers"]["lonely"]
    send(process, "STOP")
    try:
        yield
    finally:
        send(process, "CONT")
