"""An ephemeral local cluster for tests. The pytest fixtures of this package are built on it.

with local_cluster() as cluster, cluster.bucket(mode="strong") as bucket:
    bucket.put("user:1", b"Ada Lovelace")
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sysconfig
import threading
import uuid
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import IO, Any

from . import sync

__all__ = ["LocalCluster", "StartError", "local_cluster"]


class StartError(RuntimeError):
    """The `annulet` binary is missing, or the cluster did not start."""


@dataclass(frozen=True)
class LocalCluster:
    """A running cluster, from `local_cluster`."""

    profile: Path
    """The path of a profile with the admin role."""
    seeds: tuple[str, ...]
    """The address of each node."""
    pids: tuple[int, ...]
    """The process id of each node, in the order of `seeds`."""

    def connect(self, **options: Any) -> sync.Client:
        """Connects a blocking client, with the options of `connect`. The caller closes it."""
        return sync.connect(profile=self.profile, **options)

    @contextmanager
    def bucket(self, **options: Any) -> Iterator[sync.Bucket]:
        """An empty bucket with a unique name and the options of `create_bucket`, for one block."""
        name = f"test-{uuid.uuid4().hex}"
        with self.connect() as client:
            client.create_bucket(name, **options)
            try:
                yield client.bucket(name)
            finally:
                # The test may have deleted the bucket, or killed nodes.
                with suppress(sync.Error):
                    client.delete_bucket(name)


@contextmanager
def local_cluster(*, nodes: int = 3, timeout: float = 120) -> Iterator[LocalCluster]:
    """Runs a cluster on free loopback ports, with its data in a temporary directory.

    The nodes stop and the directory is removed when the block ends or this process dies.
    Raises `StartError` if the cluster is not ready within `timeout` seconds.
    """
    if type(nodes) is not int or not 1 <= nodes <= _NODES_MAX:
        raise ValueError(f"nodes must be a whole number from 1 to {_NODES_MAX}, not {nodes!r}")
    if not 0 < timeout <= _TIMEOUT_MAX:
        raise ValueError(f"timeout must be above 0 and at most {_TIMEOUT_MAX} s, not {timeout!r}")
    binary = _find_binary()
    # The system closes standard input however this process dies. The command has its own session,
    # so it is still there to clean up.
    options = ["--ephemeral", "--exit-with-stdin", "--port", "0", "--nodes", str(nodes)]
    dev = subprocess.Popen(
        [binary, "--json", "dev", *options],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        # Settings that are meant for a real server must not reach these nodes.
        env={name: value for name, value in os.environ.items() if not name.startswith("ANNULET_")},
        start_new_session=True,
    )
    assert dev.stdin, "it is a pipe"
    _lifelines.add(dev.stdin)
    try:
        yield _await_ready(dev, binary, timeout)
    finally:
        _lifelines.discard(dev.stdin)
        dev.stdin.close()
        # In a forked child this returns at once, because the command is not its child.
        dev.wait()
        if dev.stdout:
            dev.stdout.close()


def _find_binary() -> str:
    if os.name == "nt":
        raise StartError(
            "the Annulet server does not run on Windows: run the tests in WSL, or start a cluster "
            "in WSL or a container and connect to it (see docs/platforms.md)"
        )
    if given := os.environ.get("ANNULET_BIN"):
        if found := shutil.which(given):
            return os.path.abspath(found)
        raise StartError(f"ANNULET_BIN is {given!r}, which is not an executable file")
    directories = []
    # The wheel's scripts are not on the PATH unless its environment is activated.
    with suppress(metadata.PackageNotFoundError):
        files = metadata.files("annulet-cli") or []
        directories = [os.path.dirname(file.locate()) for file in files if file.name == "annulet"]
    directories += [sysconfig.get_path("scripts"), *os.get_exec_path()]
    if found := shutil.which("annulet", path=os.pathsep.join(directories)):
        return os.path.abspath(found)
    raise StartError(
        "cannot find the `annulet` binary: install the annulet-cli wheel (see Install in the "
        "package's README), put the binary on the PATH, or set ANNULET_BIN to its path"
    )


def _await_ready(dev: subprocess.Popen[bytes], binary: str, timeout: float) -> LocalCluster:
    lifeline, output = dev.stdin, dev.stdout
    assert lifeline and output, "both are pipes"
    nodes: list[dict[str, Any]] = []
    messages: deque[str] = deque(maxlen=_MESSAGES_MAX)

    def give_up() -> None:
        # This ends the output. The signal is for a program that does not watch its input.
        lifeline.close()
        with suppress(ProcessLookupError):
            os.killpg(dev.pid, signal.SIGTERM)

    timer = threading.Timer(timeout, give_up)
    timer.start()
    try:
        while line := output.readline(_LINE_BYTES_MAX).decode(errors="replace"):
            match _parse(line):
                case {"ready": True, "profile": profile} if not lifeline.closed:
                    seeds = tuple(node["address"] for node in nodes)
                    return LocalCluster(Path(profile), seeds, tuple(node["pid"] for node in nodes))
                case {"address": _, "pid": _} as node:
                    nodes.append(node)
                case {"error": {"message": message} as error}:
                    messages.extend(filter(None, [message, error.get("advice")]))
                case _:
                    messages.append(line.rstrip())
    finally:
        timer.cancel()
        timer.join()
    if lifeline.closed:
        reason = f"was not ready after {timeout} s"
    else:
        reason = f"exited with status {dev.wait()} before it was ready"
    raise StartError("\n".join([f"`{binary} dev` {reason}", *messages]))


def _parse(line: str) -> Any:
    try:
        return json.loads(line)
    except ValueError:
        return None


def _close_lifelines() -> None:
    """A forked child that outlives this process must not keep its clusters running."""
    while _lifelines:
        _lifelines.pop().close()


_lifelines: set[IO[bytes]] = set()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_lifelines)

_NODES_MAX = 64
_TIMEOUT_MAX = 3600
_MESSAGES_MAX = 40
_LINE_BYTES_MAX = 65536
