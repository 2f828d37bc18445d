"""Records Redis commands in the format of docs/internals/histories.md.

Redis has no versions, but every written value is unique, so a value serves as its own version.
A command that reveals the value it replaced is recorded as a compare-and-set on that value.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

from harness import Build
from servers import SEED, outcome_of

Operation = dict[str, Any]
Command = Callable[[redis.Redis, str, str], list[Operation]]


def read(value: object) -> Operation:
    return {"op": "get", "result": {"value": value, "version": value}}


def write(value: str | None) -> Operation:
    if value is None:
        return {"op": "delete", "result": {}}
    return {"op": "put", "arg": {"value": value}, "result": {"version": value}}


def replace(old: object, new: str | None) -> list[Operation]:
    """The read tells the checker the version of `old`, even if its writer got no reply."""
    condition = {"if_absent": True} if old is None else {"if_version": old}
    result = {"held": True, "version": new}
    return [read(old), {"op": "cas", "arg": {"value": new, **condition}, "result": result}]


def count_to(count: int) -> list[Operation]:
    return replace(str(count - 1) if count > 1 else None, str(count))


def put(client: redis.Redis, key: str, value: str) -> list[Operation]:
    assert client.set(key, value)
    return [write(value)]


def put_if_absent(client: redis.Redis, key: str, value: str) -> list[Operation]:
    old = client.set(key, value, nx=True, get=True)
    return replace(None, value) if old is None else [read(old)]


def transact(client: redis.Redis, key: str, value: str) -> list[Operation]:
    with client.pipeline() as pipeline:
        pipeline.watch(key)  # type: ignore[no-untyped-call]
        old = pipeline.get(key)
        pipeline.multi()
        pipeline.set(key, value)
        try:
            pipeline.execute()
        except redis.WatchError:
            return [read(old)]
    return replace(old, value)


SWAP = "local old = redis.call('get', KEYS[1]) redis.call('set', KEYS[1], ARGV[1]) return old"
READS: list[Command] = [
    lambda client, key, _: [read(client.get(key))],
    # A renewal rewrites the record, and must not bring back an older value.
    lambda client, key, _: [read(client.getex(key, ex=3600))],
]
WRITES: list[Command] = [
    put,
    put_if_absent,
    transact,
    lambda client, key, value: replace(client.set(key, value, get=True), value),
    lambda client, key, value: replace(client.eval(SWAP, 1, key, value), value),
]
DELETES: list[Command] = [
    lambda client, key, _: [write(None) if client.delete(key) else read(None)],
    lambda client, key, _: replace(client.getdel(key), None),
]
# By key.
INCREMENTS: dict[str, Command] = {
    "counter": lambda client, key, _: count_to(client.incr(key)),
    "hash": lambda client, key, _: count_to(client.hincrby(key, "field")),
}
REGISTERS = ["a", "b", "c"]


class Recorder:
    """One client that sends random commands."""

    def __init__(self, process: int, client: redis.Redis) -> None:
        self.history: list[Operation] = []
        self.successes = 0
        self._process = process
        self._client = client
        self._random = random.Random(f"{SEED}/{process}")

    def step(self) -> None:
        key = self._random.choice([*REGISTERS, *INCREMENTS])
        command = INCREMENTS.get(key) or self._random.choice(READS + WRITES + DELETES)
        value = f"{self._process}-{len(self.history)}"
        common = {"process": self._process, "key": key, "start_ns": time.monotonic_ns()}
        try:
            operations = command(self._client, key, value)
            common |= {"outcome": "ok", "end_ns": time.monotonic_ns()}
            self.successes += 1
        except redis.ResponseError as error:
            attempt = write(None if command in DELETES else value)
            operations = [read(None) if command in READS else attempt]
            common |= {"outcome": outcome_of(error), "result": None}
        self.history += [operation | common for operation in operations]


def merge(recorders: list[Recorder]) -> list[Operation]:
    """Joins histories, and assigns the unacknowledged counts to increments of unknown outcome.

    The earliest such increment gets the lowest count, which fits if any assignment does.
    """
    history = [operation for recorder in recorders for operation in recorder.history]
    history.sort(key=lambda operation: operation["start_ns"])
    for key in INCREMENTS:
        operations = [one for one in history if one["key"] == key]
        counts = {int(one["arg"]["value"]) for one in operations if one["op"] == "cas"}
        gaps = sorted(set(range(1, max(counts))) - counts)
        unknown = [one for one in operations if one["outcome"] == "unknown"]
        for operation, count in zip(unknown, gaps, strict=False):
            operation |= count_to(count)[-1] | {"result": None}
    return history


def violation(history: list[Operation], path: Path) -> str | None:
    """Runs the checker. Its second verdict, on the order of versions, does not apply here."""
    path.write_text("".join(json.dumps(operation) + "\n" for operation in history))
    done = Build.current().run("--json", "check", "--of", path, code=None)
    assert done.returncode in (0, 1), done.stderr
    report = json.loads(done.stdout)
    print({name: report[name] for name in ("ok", "not_applied", "unknown", "linearizable")})
    assert report["operations"] == len(history)
    return None if report["linearizable"] else str(report["violation"])
