"""Annulet and Kvrocks with a small cache, under loads that never repeat their keys."""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from cold.disks import Disks
from compare.peers import Kvrocks, PeerClient, find_program, flags, make_certificates, version_of
from compare.processes import BenchError, run
from compare.rows import DataSet
from compare.stores import LOAD_SECONDS_MAX, WARMUP_MS, Annulet, Report, parse_report, sample_of
from harness import ROOT, Build

CACHE_MIB = 64
DATA_BYTES = 2_000_000 << 10
FILL_BYTES = 1 << 20
SECONDS = 4
SETTLE_SECONDS_MAX = 120


def data_set(scale: float, value_bytes: int = 1 << 10, nodes: int = 1) -> DataSet:
    keys = int(DATA_BYTES * scale / value_bytes)
    return DataSet("cold", keys, value_bytes, nodes, CACHE_MIB << 20)


@contextmanager
def workspace() -> Iterator[tuple[Disks, ExitStack]]:
    """A directory for stores, and the stack that stops them before it is deleted."""
    parent = Path(os.environ.get("BENCH_DIR") or ROOT / "target").resolve()
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bench.", dir=parent) as root, ExitStack() as stack:
        yield Disks(Path(root)), stack


class ColdAnnulet(Annulet):
    def __init__(self, data: DataSet, build: Build, disks: Disks, stack: ExitStack) -> None:
        super().__init__(data, build, disks.root, stack)
        self.nodes.stop(*self.nodes.all())
        self.nodes.start(*self.nodes.all(), build=disks.attach(build))
        self.env = build.env(self.nodes.profile)

    def fill(self, bucket: str = "default", keys: int | None = None) -> None:
        options = {"bucket": bucket, "keys": keys or self.data.keys, "seconds": 2, "warmup": 0}
        run(self._command("--workload", "get", *flags(options)), LOAD_SECONDS_MAX, env=self.env)

    def command(self, workload: str, callers: int, **options: object) -> list[object]:
        usual = {"keys": self.data.keys, "seconds": SECONDS, "warmup": f"{WARMUP_MS}ms"}
        load = {"workload": workload, "concurrency": callers, "seed": random.getrandbits(32)}
        return self._command("--no-load", *flags(usual | load | options))

    def bench(self, workload: str, callers: int, **options: object) -> Report:
        return checked(parse_report(run(self.command(workload, callers, **options), env=self.env)))

    def saturate(self, workload: str, callers: int) -> Report:
        """Like `bench`, but calls may fail, as they do in a write stall. The report counts them."""
        report = parse_report(run(self.command(workload, callers), env=self.env))
        checked(report | {"errors": 0})
        return report


class ColdKvrocks(Kvrocks):
    """A worker blocks while it reads, so each caller gets a connection of its own."""

    nodes = 1
    WORKERS_PROBED = (Kvrocks.WORKERS_DEFAULT, Kvrocks.WORKERS_MANY, 256)

    def __init__(self, data: DataSet, build: Build, disks: Disks, stack: ExitStack) -> None:
        program, client = find_program("kvrocks"), build.binary.with_name("annulet-bench-peers")
        if not program or not client.exists():
            raise BenchError(f"Kvrocks or {client} is missing: run `make bench-setup`")
        print(f"  Kvrocks {version_of(program)}")
        self.disks = disks
        certs = make_certificates(build, disks.root)
        super().__init__(data, program, PeerClient(client, is_current=True), certs, stack)

    def commands(self, stack: ExitStack) -> list[list[object]]:
        (command,) = super().commands(stack)
        options: dict[str, object] = {
            "workers": self.WORKERS_MANY,
            "rocksdb.block_cache_size": CACHE_MIB,
            "rocksdb.block_size": 4096,
            "rocksdb.enable_blob_files": "yes" if self.data.value_size > 4096 else "no",
        }
        variables = (f"{name}={value}" for name, value in self.disks.variables.items())
        return [["env", *variables, *command, *flags(options)]]

    def fill(self) -> None:
        """Stores the keys of the load generator, with one sync for many."""
        size = self.data.value_size
        pair = b"$18\r\nbench-%012d\r\n$%d\r\n%b\r\n"
        numbers = range(self.data.keys)
        with self.connect(self.ports[0]) as connection, connection.makefile("rb") as replies:
            for at in range(0, len(numbers), FILL_BYTES // size):
                batch = numbers[at : at + FILL_BYTES // size]
                pairs = b"".join(pair % (number, size, os.urandom(size)) for number in batch)
                connection.sendall(b"*%d\r\n$4\r\nMSET\r\n%b" % (2 * len(batch) + 1, pairs))
                if (reply := replies.readline()) != b"+OK\r\n":
                    raise BenchError(f"Kvrocks answered MSET with {reply!r}")

    def set_workers(self, count: int) -> None:
        self.call(self.ports[0], f"CONFIG SET workers {count}")

    def bench(self, workload: str, callers: int) -> Report:
        command = self._command(workload, self.data.keys, SECONDS, WARMUP_MS)
        command += ["--no-load", "--concurrency", callers, "--connections", callers]
        return checked(parse_report(run([*command, "--seed", random.getrandbits(32)])))


def checked(report: Report) -> Report:
    if problem := sample_of(report).problem:
        raise BenchError(problem)
    return report
