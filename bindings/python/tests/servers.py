"""Pauses and resumes the fixture's servers."""

from __future__ import annotations

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any


def send(process: int, name: str) -> None:
    """Sends a signal. For SIGSTOP, waits until every thread of the process has stopped.

    The kernel stops the threads asynchronously, so some may still run after `kill` returns.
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
    # The state follows the command name, which may contain spaces and parentheses.
    state = (thread / "stat").read_text().rpartition(")")[2].split()[0]
    return state == "T"


@contextmanager
def stopped(testbed: dict[str, Any]) -> Iterator[None]:
    """Pauses the server of the single-node cluster for the duration of the block."""
    process = testbed["servers"]["lonely"]
    send(process, "STOP")
    try:
        yield
    finally:
        send(process, "CONT")
