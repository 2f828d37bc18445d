"""The load generator, the Valkey server and the delaying relay of the cases."""

from __future__ import annotations

import json
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import redis

from compare.peers import HOST, find_program, flags, version_of
from compare.processes import (
    COMMAND_SECONDS,
    BenchError,
    await_ready,
    run,
    start_server,
)
from harness import reserve_port
from nodes import Nodes


def bench(
    nodes: Nodes,
    seconds: float,
    options: dict[str, object],
    watch: Callable[[int], None] | None = None,
) -> dict[str, Any]:
    """Runs `annulet bench` without loading keys first, and returns its report."""
    settings = flags({"seconds": f"{seconds:.3f}", "warmup": 0} | options)
    command = nodes.build.command("--json", "bench", "--no-load", *settings)
    done = run(command, seconds + COMMAND_SECONDS, watch, env=nodes.build.env(nodes.profile))
    return dict(json.loads(done.stdout))


@contextmanager
def valkey() -> Iterator[Any]:
    """Runs one Valkey server without TLS and persistence, and yields a redis-py client."""
    program = find_program("valkey")
    if not program:
        raise BenchError("valkey-server is not installed: run `make bench-setup`")
    with ExitStack() as stack:
        root, port = Path(stack.enter_context(tempfile.TemporaryDirectory())), reserve_port(stack)
        options = flags({"bind": HOST, "port": port, "dir": root, "save": ""})
        start_server([program, *options], root / "valkey.log", stack)
        client = stack.enter_context(redis.Redis(HOST, port))

        def is_ready() -> bool:
            with suppress(redis.ConnectionError):
                return bool(client.ping())
            return False

        await_ready("Valkey", is_ready, root)
        parser = "with" if redis.utils.HIREDIS_AVAILABLE else "without"
        print(f"  Valkey {version_of(program)}, redis-py {redis.__version__} {parser} hiredis")
        yield client


@contextmanager
def delayed(address: str, seconds: float) -> Iterator[str]:
    """Yields the address of a relay that holds back each reply from `address`."""
    host, port = address.rsplit(":", 1)

    def copy(source: socket.socket, target: socket.socket, delay: float) -> None:
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError):
            while data := source.recv(1 << 20):
                time.sleep(delay)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def accept(listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                near, far = listener.accept()[0], socket.create_connection((host, int(port)))
                for arguments in ((near, far, 0), (far, near, seconds)):
                    threading.Thread(target=copy, args=arguments, daemon=True).start()

    with socket.create_server((HOST, 0)) as listener:
        threading.Thread(target=accept, args=[listener], daemon=True).start()
        yield f"{HOST}:{listener.getsockname()[1]}"
