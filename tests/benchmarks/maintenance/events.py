"""The events. Each prepares the cluster, and yields the action to measure."""

from __future__ import annotations

import base64
import json
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass

from compare.processes import BenchError, spawn
from harness import execute
from maintenance import probe
from nodes import Nodes

KIB = 1 << 10
# The time limit of a command or a rebalance.
SECONDS_MAX = 600

# It returns the bytes of the bulk work that it has done.
Action = Callable[[], float]


@dataclass
class Testbed:
    """Three or four nodes, with `keys` values of 1 KiB in each of two buckets, and the sessions."""

    nodes: Nodes
    keys: int
    seconds: float

    def fill(self) -> None:
        self.tool(f"bucket create {probe.BUCKET} --mode strong --ttl 2h")
        self.tool("bucket create thin --mode lww --replicas 2")
        self.load(probe.BUCKET, probe.SESSIONS)
        self.load("default", self.keys)
        self.load("thin", self.keys)
        for address in self.nodes.addresses.values():
            self.tool(f"node compact {address}")

    def tool(self, line: str, *more: object, code: int | None = 0) -> str:
        """Runs a command at low priority, because a real one would not share the nodes' cores."""
        build = self.nodes.build
        command = ["nice", "-n", "10", *build.command("--json", *line.split(), *more)]
        return execute(command, build.env(self.nodes.profile), code, timeout=SECONDS_MAX).stdout

    def load(self, bucket: str, keys: int) -> None:
        options = "--workload get --value-size 1024 --seconds 1 --warmup 0 --rate 10"
        self.tool(f"bench {options} --bucket {bucket} --keys {keys}")

    def flood(self, size: int, keys: int, callers: int) -> float:
        line = (
            f"bench --workload put --bucket other --no-load --warmup 0 --seconds {self.seconds:g}"
        )
        line += f" --value-size {size} --keys {keys} --concurrency {callers}"
        report = json.loads(self.tool(line, code=None))
        return float(report["operations"] - report["errors"]) * size

    @contextmanager
    def neighbor(self, options: str) -> Iterator[None]:
        self.tool(f"bucket create other {options}")
        yield
        self.tool("bucket delete other --yes")

    def resize(self, count: int) -> float:
        """Adds or decommissions the fourth node, and returns the bytes that were copied."""
        nodes = self.nodes
        if len(nodes.all()) < count:
            node = len(list(nodes.root.glob("node-*"))) + 1
            nodes.configure_joiner(node)
            nodes.start(node)
            self.await_balance()
            return nodes.metrics(node)["copied_bytes_total"]
        if len(nodes.all()) > count:
            node = max(nodes.all())
            copied = self.copy(f"node leave {nodes.addresses.pop(node)} --wait --yes")
            nodes.kill(node)
            return copied
        return 0

    def copy(self, command: str) -> float:
        before = self.nodes.total("copied_bytes_total")
        self.tool(command)
        return self.nodes.total("copied_bytes_total") - before

    def await_balance(self) -> None:
        deadline = time.monotonic() + SECONDS_MAX
        while time.monotonic() < deadline:
            time.sleep(0.5)
            status = json.loads(self.tool("cluster status", code=None) or "{}")
            shares = [member["share"] for member in status.get("members", []) if member["share"]]
            is_even = len(shares) == len(self.nodes.all()) and min(shares) > 0.9 * max(shares)
            if is_even and not status["moves"]:
                return
        raise BenchError(f"the rebalance did not finish in {SECONDS_MAX} s")

    def wait(self) -> float:
        time.sleep(self.seconds)
        return 0


@contextmanager
def rest(testbed: Testbed) -> Iterator[Action]:
    yield testbed.wait


@contextmanager
def busy(testbed: Testbed) -> Iterator[Action]:
    with ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(spawn([sys.executable, "-c", "while True: pass"]))
        yield testbed.wait


@contextmanager
def join(testbed: Testbed) -> Iterator[Action]:
    testbed.resize(3)
    yield lambda: testbed.resize(4)


@contextmanager
def move(testbed: Testbed) -> Iterator[Action]:
    testbed.resize(4)
    yield lambda: testbed.copy("bucket move thin --replicas 3")


@contextmanager
def leave(testbed: Testbed) -> Iterator[Action]:
    testbed.resize(4)
    yield lambda: testbed.resize(3)


@contextmanager
def rebuild(testbed: Testbed) -> Iterator[Action]:
    testbed.resize(4)
    # With two replicas, the loss of one would block the rebuild. The case `move` may have run.
    testbed.tool("bucket move thin --replicas 3", code=None)
    node = max(testbed.nodes.all())
    address = testbed.nodes.addresses.pop(node)
    testbed.nodes.kill(node)

    def run() -> float:
        before = testbed.nodes.total("copied_bytes_total")
        testbed.tool(f"node leave {address} --yes")
        # The dead node stays a member for some seconds after its replicas are rebuilt.
        testbed.await_balance()
        return testbed.nodes.total("copied_bytes_total") - before

    yield run


@contextmanager
def import_rows(testbed: Testbed) -> Iterator[Action]:
    def run() -> float:
        testbed.tool("import --key k --value v --bucket other", path)
        return testbed.keys * KIB

    testbed.resize(3)
    path = testbed.nodes.root / "rows.csv"
    with path.open("wb") as file:
        file.write(b"k,v\n")
        for key in range(testbed.keys):
            file.write(b"%d,%s\n" % (key, base64.b64encode(random.randbytes(768))))
    with testbed.neighbor("--mode lww"):
        yield run


@contextmanager
def same_bucket(testbed: Testbed) -> Iterator[Action]:
    """An export and three imports in the bucket of the sessions."""

    def run() -> float:
        testbed.tool(f"export --bucket {probe.BUCKET}", path)
        for copy in range(3):
            testbed.tool(f"import --bucket {probe.BUCKET} --prefix {copy}:", path)
        return 3 * probe.SESSIONS * KIB

    testbed.resize(3)
    path = testbed.nodes.root / "sessions.jsonl"
    yield run


@contextmanager
def backup(testbed: Testbed) -> Iterator[Action]:
    def run() -> float:
        testbed.tool("backup", f"{directory}/backup")
        return (2 * testbed.keys + probe.SESSIONS) * KIB

    testbed.resize(3)
    # A real backup does not go to the nodes' disks.
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:
        yield run


@contextmanager
def cache(testbed: Testbed) -> Iterator[Action]:
    testbed.resize(3)
    with testbed.neighbor("--cache 32MiB"):
        testbed.load("other", 32_000)
        yield lambda: testbed.flood(KIB, 10_000_000, 256)


@contextmanager
def large(testbed: Testbed) -> Iterator[Action]:
    testbed.resize(3)
    with testbed.neighbor("--mode lww"):
        yield lambda: testbed.flood(100 * KIB, 5000, 64)


EVENTS: dict[str, Callable[[Testbed], AbstractContextManager[Action]]] = {
    "rest": rest,
    "busy": busy,
    "backup": backup,
    "join": join,
    "move": move,
    "leave": leave,
    "rebuild": rebuild,
    "import": import_rows,
    "same-bucket": same_bucket,
    "cache": cache,
    "large": large,
}
