"""Slows down the disk or the network events of running processes. Needs Linux and `cc`."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from harness import Build, execute

# The layout of `shared` in delays.c: the three delays, and then the count of reads.
DELAYS = struct.Struct("QQQ")
SHARED = struct.Struct("QQQQ")


class Delays:
    """Controls the processes that were started with `variables`."""

    def __init__(self, directory: Path) -> None:
        self._shared, library = directory / "delays", directory / "delays.so"
        self._shared.write_bytes(bytes(SHARED.size))
        source = Path(__file__).with_suffix(".c")
        execute(["cc", "-O2", "-shared", "-fPIC", "-o", str(library), str(source)])
        self.variables = {"LD_PRELOAD": str(library), "DELAYS": str(self._shared)}

    def attach(self, build: Build) -> Build:
        """Returns a build whose processes obey these delays."""
        return replace(build, variables=(*build.variables, *self.variables.items()))

    @contextmanager
    def slow(self, *, read_us: int = 0, sync_us: int = 0, event_us: int = 0) -> Iterator[None]:
        with self._shared.open("r+b") as shared:
            os.pwrite(shared.fileno(), DELAYS.pack(read_us, sync_us, event_us), 0)
            try:
                yield
            finally:
                os.pwrite(shared.fileno(), bytes(DELAYS.size), 0)

    def reads(self) -> int:
        """The reads that the processes have made from their data files."""
        return int(SHARED.unpack(self._shared.read_bytes())[-1])
