"""The same listings in each store. A key is an owner, a slash and an item."""

from __future__ import annotations

import itertools
import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Protocol

from annulet import sync

from cache.servers import valkey
from compare.peers import find_program, make_certificates, version_of
from faults.peers import EtcdCluster, encoded
from harness import PATIENCE, Build

VALUE = os.urandom(200)
# The default limit of etcd on the operations of a transaction.
BATCH_KEYS = 128


class Store(Protocol):
    def put(self, keys: Iterable[str]) -> None: ...

    def items(self, owner: str) -> Sequence[object]:
        """All items of an owner, with their values."""

    def append(self, keys: Sequence[str]) -> None:
        """Stores the items of one owner for `newest`. They are in order."""

    def newest(self, owner: str, count: int) -> Sequence[object]: ...


class Annulet:
    def __init__(self, bucket: sync.Bucket) -> None:
        self.bucket = bucket

    def put(self, keys: Iterable[str]) -> None:
        for batch in batches(keys):
            self.bucket.multi_put(dict.fromkeys(batch, VALUE), timeout=PATIENCE)

    def items(self, owner: str) -> Sequence[sync.ScanEntry]:
        return list(self.bucket.scan_entries(prefix=f"{owner}/"))

    def append(self, keys: Sequence[str]) -> None:
        self.put(keys)

    def newest(self, owner: str, count: int, before: str | None = None) -> Sequence[sync.ScanEntry]:
        prefix = f"{owner}/"
        scan = self.bucket.scan_entries(
            prefix=prefix, start_after=before, reverse=True, limit=count
        )
        return list(scan)


class Valkey:
    """A hash for each owner, and a sorted set for `newest`."""

    def __init__(self, client: Any) -> None:
        self.client = client

    def put(self, keys: Iterable[str]) -> None:
        for batch in batches(keys):
            pipeline = self.client.pipeline(transaction=False)
            for key in batch:
                pipeline.hset(*key.split("/"), VALUE)
            pipeline.execute()

    def items(self, owner: str) -> Sequence[object]:
        return list(self.client.hgetall(owner).items())

    def append(self, keys: Sequence[str]) -> None:
        members = {key.encode() + VALUE: score for score, key in enumerate(keys)}
        self.client.zadd(keys[0].partition("/")[0], members)

    def newest(self, owner: str, count: int) -> Sequence[object]:
        return list(self.client.zrevrange(owner, 0, count - 1))


class Etcd:
    def __init__(self, cluster: EtcdCluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self.connection = stack.enter_context(cluster.connect(cluster.ports[cluster.leader()]))

    def put(self, keys: Iterable[str]) -> None:
        for batch in batches(keys):
            puts = [{"request_put": {"key": encoded(k), "value": encoded(VALUE)}} for k in batch]
            self.cluster.post(self.connection, "kv/txn", success=puts)

    def items(self, owner: str) -> Sequence[object]:
        return self._range(owner)

    def append(self, keys: Sequence[str]) -> None:
        self.put(keys)

    def newest(self, owner: str, count: int) -> Sequence[object]:
        return self._range(owner, sort_order="DESCEND", limit=count)

    def _range(self, owner: str, **options: object) -> Sequence[object]:
        # The character after the slash.
        ends = {"key": encoded(f"{owner}/"), "range_end": encoded(f"{owner}0")}
        return list(self.cluster.post(self.connection, "kv/range", **ends, **options)["kvs"])


def start_peers(build: Build, parent: Path, stack: ExitStack) -> dict[str, Store]:
    """The peers that are installed, by name."""
    peers: dict[str, Store] = {}
    if find_program("valkey"):
        peers["Valkey"] = Valkey(stack.enter_context(valkey()))
    if program := find_program("etcd"):
        print(f"  etcd {version_of(program)}")
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        peers["etcd"] = Etcd(EtcdCluster(program, make_certificates(build, work), {}, stack), stack)
    for name in sorted({"Valkey", "etcd"} - peers.keys()):
        print(f"  {name} is not installed, and is skipped: run `make bench-setup`")
    return peers


def batches(keys: Iterable[str]) -> Iterator[list[str]]:
    rest = iter(keys)
    while batch := list(itertools.islice(rest, BATCH_KEYS)):
        yield batch
