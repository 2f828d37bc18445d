"""The load generator of the blocking suite: Python processes that make one call at a time.

It takes a `Load` as JSON, and prints a report like that of `annulet bench --json`.
"""

from __future__ import annotations

import itertools
import json
import multiprocessing
import random
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any

from compare.counters import Counter, context_switches, system_calls
from compare.cpu import Meter, process_seconds

COUNTING_SECONDS = 0.25
REWRITTEN_KEYS = 50
# Enough different values that a store cannot compress neighbouring records.
VALUES = 251

# Takes a key and a value. A get ignores the value, and returns None if the key is missing.
Call = Callable[[str, bytes], object]


@dataclass(frozen=True)
class Load:
    # `annulet.sync` or `redis`, and the arguments that connect it.
    module: str
    connection: dict[str, Any]
    servers: list[int]
    processes: int
    workload: str
    bucket: str
    level: str | None
    rewrites: bool
    waits: bool
    keys: int
    value_size: int
    warmup_seconds: float
    seconds: float


@dataclass
class Tally:
    """The calls of one process in one phase."""

    seconds: float = 0
    latencies: list[float] = field(default_factory=list)
    not_found: int = 0


def main() -> None:
    load = Load(**json.loads(sys.argv[1]))
    # Before the fork, so that only one process spends time on it.
    import_module(load.module)
    context = multiprocessing.get_context("fork")
    pipes, pids = [], []
    for number in range(load.processes):
        ours, theirs = context.Pipe()
        worker = context.Process(target=_work, args=(load, number, theirs), daemon=True)
        worker.start()
        theirs.close()
        assert worker.pid
        pipes.append(ours)
        pids.append(worker.pid)
    try:
        print(json.dumps(_measure(load, pipes, pids)))
    except (EOFError, ConnectionError):
        sys.exit("a client process failed")


def key_name(number: int) -> str:
    """The name under which `annulet bench` loads a key."""
    return f"bench-{number:012}"


def summarize(tallies: list[Tally]) -> dict[str, Any]:
    latencies = sorted(latency for tally in tallies for latency in tally.latencies)
    shares = {"p50_us": 0.5, "p99_us": 0.99, "p999_us": 0.999}
    return {
        "operations": len(latencies),
        "ops_per_second": sum(len(tally.latencies) / tally.seconds for tally in tallies),
        "seconds": max(tally.seconds for tally in tallies),
        # A failed call ends the run.
        "errors": 0,
        "not_found": sum(tally.not_found for tally in tallies),
        **{name: latencies[int(len(latencies) * share)] * 1e6 for name, share in shares.items()},
    }


def _measure(load: Load, pipes: list[Connection], clients: list[int]) -> dict[str, Any]:
    def phase(seconds: float, counters: dict[str, Counter]) -> dict[str, Any]:
        for pipe in pipes:
            pipe.send(seconds)
        tallies = [pipe.recv() for pipe in pipes]
        counts = {name: read() for name, read in counters.items()}
        report = summarize(tallies)
        return report | {"per_call": {name: n / report["operations"] for name, n in counts.items()}}

    phase(load.warmup_seconds, {})
    sides = {"client": clients, "server": load.servers}
    counters = {f"{side}_cpu_us": _cpu_us(pids) for side, pids in sides.items()}
    if (meter := Meter(load.servers)).has_writers:
        counters["writer_cpu_us"] = lambda: meter.total().writers * 1e6
    counters |= {f"{side}_switches": context_switches(pids) for side, pids in sides.items()}
    report = phase(load.seconds, counters)
    with ExitStack() as stack:
        try:
            counters = {f"{side}_syscalls": system_calls(sides[side], stack) for side in sides}
        except OSError as error:
            return report | {"syscalls_error": str(error)}
        report["per_call"] |= phase(COUNTING_SECONDS, counters)["per_call"]
    return report


def _cpu_us(pids: list[int]) -> Counter:
    before = sum(map(process_seconds, pids))
    return lambda: (sum(map(process_seconds, pids)) - before) * 1e6


def _work(load: Load, number: int, pipe: Connection) -> None:
    call = _connect(load)
    values = [random.randbytes(load.value_size) for _ in range(VALUES)]
    if load.rewrites:
        keys = [key_name(number * REWRITTEN_KEYS + at) for at in range(REWRITTEN_KEYS)]
        for key in keys:
            call(key, values[0])
    else:
        keys = list(map(key_name, random.sample(range(load.keys), load.keys)))
    arguments = zip(itertools.cycle(keys), itertools.cycle(values))
    while True:
        pipe.send(_repeat(call, arguments, pipe.recv()))


def _repeat(call: Call, arguments: Iterator[tuple[str, bytes]], seconds: float) -> Tally:
    tally = Tally()
    start = last = time.perf_counter()
    for key, value in arguments:
        if call(key, value) is None:
            tally.not_found += 1
        now = time.perf_counter()
        tally.latencies.append(now - last)
        last = now
        if now - start >= seconds:
            break
    tally.seconds = last - start
    return tally


def _set_and_wait(connection: Any, key: str, value: bytes) -> object:
    """Sends both commands in one round trip, without the overhead of redis-py's pipelines."""
    connection.send_packed_command(connection.pack_commands([("SET", key, value), ("WAIT", 1, 0)]))
    connection.read_response()
    return connection.read_response()


def _connect(load: Load) -> Call:
    module, level = import_module(load.module), load.level
    if load.module == "redis":
        client = module.Redis(**load.connection)
        if load.workload == "get":
            return lambda key, _: client.get(key)
        if load.waits:
            return partial(_set_and_wait, client.connection)
        return lambda key, value: client.set(key, value)
    bucket = module.connect(**load.connection).bucket(load.bucket)
    if load.workload == "get":
        return lambda key, _: (entry := bucket.get(key, level=level)) and entry.value
    return lambda key, value: bucket.put(key, value, level=level)


if __name__ == "__main__":
    main()
