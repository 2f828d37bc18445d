"""Temporary clusters on loopback, and what can be measured on their nodes. Needs Linux."""

from __future__ import annotations

import itertools
import os
import re
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from harness import LIMITS, ROOT, Build, Cluster, lay_out, substitute

MIB = 1 << 20
LOG_LINES_SHOWN = 20


@dataclass(frozen=True)
class Disk:
    """The size of a data directory, in bytes."""

    # The lengths of the files.
    files: int
    # The blocks in use, as `du` counts them. RocksDB allocates a WAL file before it fills it.
    allocated: int


class Nodes(Cluster):
    """A running cluster whose nodes can be measured."""

    def all(self) -> list[int]:
        return list(self.addresses)

    def pids(self) -> list[int]:
        """The running nodes' process ids, in the order in which they started."""
        return [process.pid for process in self._processes.values()]

    def disk(self, node: int) -> Disk:
        files = allocated = 0
        for directory, _, names in os.walk(self.config(node).parent / "data"):
            for name in names:
                # A compaction can delete a file at any time.
                with suppress(FileNotFoundError):
                    status = Path(directory, name).stat()
                    files += status.st_size
                    allocated += status.st_blocks * 512
        return Disk(files, allocated)

    def metrics(self, node: int) -> dict[str, float]:
        """The metrics without labels, by name without the `annulet_` prefix."""
        status, _, body = self.request(node, "GET", "/metrics")
        assert status == 200, body
        found = re.findall(r"(?m)^annulet_(\w+) (\S+)$", body.decode())
        return {name: float(value) for name, value in found}

    def total(self, metric: str) -> float:
        return sum(self.metrics(node)[metric] for node in self.all())

    def anonymous_bytes(self, node: int) -> int:
        """A node's resident memory, without its executable and other mapped files."""
        status = Path(f"/proc/{self._processes[node].pid}/status").read_text()
        (kib,) = re.findall(r"RssAnon:\s*(\d+) kB", status)
        return int(kib) << 10


@contextmanager
def cluster(
    build: Build,
    nodes: int = 3,
    limits: str = "",
    cache_bytes: int | None = None,
    parent: Path | None = None,
    zones: Sequence[str] = (),
) -> Iterator[Nodes]:
    """Starts nodes with default settings except those given, and deletes their data afterwards."""
    parent = parent or Path(os.environ.get("BENCH_DIR") or ROOT / "target").resolve()
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bench.", dir=parent) as directory:
        root = Path(directory, "cluster")
        lay_out(build, root, nodes)
        # The ballast is a file of constant size, which would only distort the figures.
        for config in root.glob("node-*/server.toml"):
            text = config.read_text()
            config.write_text(text.replace(LIMITS, f"disk_ballast_bytes = 0\n{limits}"))
            if cache_bytes:
                substitute(config, r"(?m)^cache_bytes = \d+$", f"cache_bytes = {cache_bytes}")
        if zones:
            members, turns = root / "cluster.toml", itertools.cycle(zones)
            first, *others = members.read_text().split("[[member]]")
            placed = (f'[[member]]\nzone = "{next(turns)}"{member}' for member in others)
            members.write_text(first + "".join(placed))
        started = Nodes(build, root)
        with started:
            try:
                started.start(*started.all())
                yield started
            except Exception:
                for log in sorted(root.glob("node-*/server.err")):
                    lines = log.read_text().splitlines()[-LOG_LINES_SHOWN:]
                    print(f"The log of {log.parent.name} ends:", *lines, sep="\n", file=sys.stderr)
                raise
