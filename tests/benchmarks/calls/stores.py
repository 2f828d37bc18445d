"""Loads the same data into Annulet's buckets and Valkey's databases."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from annulet import sync

from calls import resp
from calls.programs import VALKEY_CLI_CALLS, Command
from calls.table import DATA, FRESH, MIB, MODES, Data, Input, Row, draw_keys, draw_size
from calls.timing import VALUES, Sample, time_calls
from compare import peers
from compare.processes import BenchError, progress
from compare.rows import DataSet
from harness import PATIENCE
from nodes import Nodes

LOAD_KEYS = 1_000
LOAD_BYTES = 4 * MIB

# Values by key.
Entries = dict[str, bytes]


def draw_data(rng: random.Random, scale: float) -> dict[Data, Entries]:
    def entries(data: Data) -> Entries:
        keys = draw_keys(rng, data, max(round(data.keys * scale), 1) if data.keys else 0)
        return {key: VALUES[: draw_size(rng, data.value_bytes)] for key in keys}

    return {data: entries(data) for data in DATA}


def entries_of(inputs: list[Input]) -> Entries:
    return {key: VALUES[: one["bytes"]] for one in inputs for key in one["keys"]}


def batches(entries: Entries) -> Iterator[Entries]:
    longest = max(map(len, entries.values()), default=1)
    rest = iter(entries.items())
    while batch := dict(itertools.islice(rest, min(LOAD_KEYS, LOAD_BYTES // longest))):
        yield batch


class Annulet:
    def __init__(self, nodes: Nodes, stack: ExitStack) -> None:
        self.nodes = nodes
        self.client = stack.enter_context(sync.connect(profile=nodes.profile, timeout=PATIENCE))
        self._fresh: str | None = None
        self._numbers = itertools.count()

    def create(self, data: Data, entries: Entries) -> None:
        for mode in MODES:
            groups = ["--group-by", "/"] if data.is_grouped else []
            self.nodes.cli("bucket", "create", f"{data.name}-{mode}", "--mode", mode, *groups)
            self.put(f"{data.name}-{mode}", entries)

    def bucket_for(self, data: Data, mode: str) -> str:
        """The bucket of a turn."""
        if data != FRESH:
            return f"{data.name}-{mode}"
        if self._fresh:
            self.client.delete_bucket(self._fresh)
        self._fresh = f"fresh-{next(self._numbers)}"
        self.nodes.cli("bucket", "create", self._fresh, "--mode", mode)
        return self._fresh

    def put(self, bucket: str, entries: Entries) -> None:
        for batch in batches(entries):
            self.client.bucket(bucket).multi_put(batch)


class Valkey:
    """A primary that syncs each write, with two replicas. A group of keys is a hash."""

    def __init__(self, certs: Path, stack: ExitStack) -> None:
        program = peers.find_program("valkey")
        if not program:
            raise BenchError("valkey-server is not installed: run `make bench-setup`")
        progress(f"Valkey {peers.version_of(program)}")
        server = peers.Valkey(DataSet("calls", 0, 0), program, None, certs, stack)
        for port in server.ports:
            server.call(port, "CONFIG SET appendfsync always")
            # A rewrite of the log would take the cores from the calls that follow.
            server.call(port, "CONFIG SET auto-aof-rewrite-percentage 0")
        port = server.ports[0]
        self._connections = {data: resp.Connection(port, DATA.index(data), certs) for data in DATA}
        files = {"cacert": "ca.pem", "cert": "client.pem", "key": "client.key"}
        tls = peers.flags({option: certs / name for option, name in files.items()})
        self._cli = [program.with_name("valkey-cli"), "-e", "--tls", *tls, "-p", port]

    def put(self, data: Data, entries: Entries) -> None:
        connection = self._connections[data]
        for batch in batches(entries):
            if not data.is_grouped:
                connection.send("MSET", *itertools.chain(*batch.items()))
                continue
            for owner, keys in itertools.groupby(batch, lambda key: key.partition("/")[0]):
                fields = [word for key in keys for word in (key.partition("/")[2], batch[key])]
                connection.send("HSET", f"{owner}/", *fields)

    def run(self, row: Row, inputs: list[Input], is_command: bool) -> list[Sample]:
        if row.needs_values:
            self.put(row.data, entries_of(inputs))
        if is_command:
            command = Command([*self._cli, "-n", DATA.index(row.data)])
            return time_calls(VALKEY_CLI_CALLS[row.call], command, inputs)
        return time_calls(resp.COMMANDS[row.call][1], self._connections[row.data], inputs)
