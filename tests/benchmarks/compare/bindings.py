"""The entry point of `make bench-bindings` and `make bench-memory`.

The Python, Node and Swift packages run against three Annulet nodes, and the usual Redis clients
against one Redis primary without persistence. Each language's program prints a line of JSON per
measurement.
"""

from __future__ import annotations

import argparse
import json
import operator
import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from compare import machine
from compare.options import add, integer, shared_parser, target_directory, words
from compare.peers import flags, make_certificates, tls_options
from compare.processes import (
    BenchError,
    await_ready,
    progress,
    run,
    run_main,
    start_server,
)
from compare.results import Spread
from compare.rows import DataSet, Row
from compare.stores import Annulet, find_build
from compare.tables import number, span, table
from harness import ROOT, reserve_port

Measurement = dict[str, Any]

LANGUAGES = ("python", "node", "swift")
PYTHON = [ROOT / "scripts/python.sh", "run"]
CLIENT_SECONDS_MAX = 3600
DATA = DataSet("bindings", keys=10_000, value_size=100)
RUST_ROWS = {
    "rust get, one caller": Row(DATA, 1, "annulet", "get", "async", "one"),
    "rust get": Row(DATA, 256, "annulet", "get", "async", "one"),
    "rust put": Row(DATA, 256, "annulet", "put", "async"),
}
# Each comparison has our measurement, how to compare it, the other measurement and a target.
RATE, EXTRA_CPU, TIME = "rate relative to", "CPU µs per call above", "time relative to"
COMPARISONS = [
    ("python annulet get", RATE, "python glide get", 1.3),
    ("python annulet put", RATE, "python glide put", 1.0),
    ("python annulet sync get", RATE, "python redis-py get", 0.6),
    ("node annulet get", RATE, "node glide get", 1.3),
    ("node annulet get", RATE, "node ioredis get", None),
    ("node annulet put", RATE, "node glide put", None),
    ("node annulet multiGet", RATE, "node ioredis mget", 0.8),
    ("node annulet multiGet, 4 calls", RATE, "node ioredis mget, 4 calls", None),
    ("python annulet get", EXTRA_CPU, "rust get", 8),
    ("python annulet put", EXTRA_CPU, "rust put", 8),
    ("node annulet get", EXTRA_CPU, "rust get", 5),
    ("node annulet put", EXTRA_CPU, "rust put", 5),
    ("swift annulet get, one caller", TIME, "rust get, one caller", 1.5),
]
# A leak of 8 bytes per operation adds 8 MB in the second half, while allocators and garbage
# collectors vary by 2 or 3 MB. A shorter run is mostly warm-up, and is not judged.
GROWTH_MB_MAX = 5
JUDGED_OPERATIONS = 2_000_000


def main() -> int:
    parser = shared_parser("make bench-bindings", "Measures the packages for other languages.")
    parser.add_argument("what", choices=("speed", "memory"))
    add(parser, "languages", words(LANGUAGES), " ".join(LANGUAGES), "packages to measure")
    add(parser, "operations", integer(10_000, 1 << 40), str(JUDGED_OPERATIONS), "for `memory`")
    options = parser.parse_args()
    if options.what == "speed" and not shutil.which("redis-server"):
        raise BenchError("redis-server is not installed; `make bench-setup` installs it")
    build = find_build(options.bin_dir or target_directory() / "dist")
    if "node" in options.languages:
        progress("installing the Node packages")
        run(["npm", "ci", "--no-audit", "--no-fund"], cwd=ROOT / "bindings/node/bench")
    with machine.work_directory(options.bench_dir) as work, ExitStack() as stack:
        store = Annulet(DATA, build, work, stack)
        store.nodes.cli("bucket", "create", "async", "--mode", "lww", "--durability", "async")
        if options.what == "speed":
            certs = make_certificates(build, work)
            measurements = list(_speed(store, _start_redis(certs, stack), certs, options))
        else:
            measurements = list(_memory(store.nodes.profile, options))
    path = options.out_dir / f"bindings-{options.what}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(measurements, indent=1) + "\n")
    progress(f"All samples: {path}")
    if options.what == "speed":
        print(speed_report(measurements))
        return 0
    text, has_grown = memory_report(measurements, options.operations)
    print(text)
    return int(has_grown)


def speed_report(measurements: list[Measurement]) -> str:
    rounds: dict[str, list[Measurement]] = {}
    for measurement in measurements:
        rounds.setdefault(measurement["cell"], []).append(measurement)
    rates = []
    for name, found in rounds.items():
        rate, cpu = (Spread.of(each[figure] for each in found) for figure in ("rate", "cpu_us"))
        assert rate and cpu
        rates.append([name, number(rate.median), span(rate), f"{cpu.median:.1f}"])
    compared = []
    for ours, how, theirs, target in COMPARISONS:
        pairs = zip(rounds.get(ours, []), rounds.get(theirs, []), strict=False)
        if not (spread := Spread.of(_compare(a, how, b) for a, b in pairs)):
            continue
        bound, is_met = ("at least", operator.ge) if how == RATE else ("at most", operator.le)
        verdict = ""
        if target:
            verdict = f"{bound} {target:g}: {'met' if is_met(spread.median, target) else 'missed'}"
        figures = [f"{spread.median:.2f}", f"{spread.least:.2f} to {spread.most:.2f}"]
        compared.append([f"{ours}: {how} {theirs}", *figures, verdict])
    first = table(("operation", "per second", "range", "client CPU µs per call"), rates)
    return f"{first}\n\n{table(('comparison', 'median', 'range', 'target'), compared)}"


def memory_report(measurements: list[Measurement], operations: int) -> tuple[str, bool]:
    """Returns the table, and whether the memory of any process grew too much."""
    rows, has_grown = [], False
    for measurement in measurements:
        sizes = measurement["resident_mb"]
        # The first sample is a warm-up.
        first, second = max(sizes[1 : len(sizes) // 2]), max(sizes[len(sizes) // 2 :])
        verdict = "not judged"
        if operations >= JUDGED_OPERATIONS:
            verdict = "steady" if second - first < GROWTH_MB_MAX else "**GROWS**"
            has_grown |= second - first >= GROWTH_MB_MAX
        samples = ", ".join(f"{size:.1f}" for size in sizes)
        rows.append([measurement["cell"], samples, f"{first:.1f}", f"{second:.1f}", verdict])
    peaks = ("peak in the first half, MB", "peak in the second half, MB")
    return table(("process", "MB after each tenth", *peaks, "result"), rows), has_grown


def _compare(ours: Measurement, how: str, theirs: Measurement) -> float:
    if how == EXTRA_CPU:
        return float(ours["cpu_us"] - theirs["cpu_us"])
    return float(ours["rate"] / theirs["rate"] if how == RATE else theirs["rate"] / ours["rate"])


def _start_redis(certs: Path, stack: ExitStack) -> int:
    port = reserve_port(stack)
    options = tls_options(certs, port) | {"port": 0, "tls-auth-clients": "no"}
    options |= {"dir": certs.parent, "save": "", "appendonly": "no"}
    start_server(["redis-server", *flags(options)], certs.parent / "redis.log", stack)
    ping = ["redis-cli", "--tls", "--cacert", certs / "ca.pem", "-p", port, "ping"]
    await_ready("redis-server", lambda: run(ping), certs.parent)
    return port


def _speed(
    store: Annulet, redis_port: int, certs: Path, options: argparse.Namespace
) -> Iterator[Measurement]:
    if "python" in options.languages:
        progress("installing the Python packages")
        requirements = ROOT / "bindings/python/bench/requirements.txt"
        run([*PYTHON, "pip", "install", "--disable-pip-version-check", "-r", requirements])
    store.load(list(RUST_ROWS.values()))
    shared = flags({"redis": redis_port, "ca": certs / "ca.pem", "seconds": options.seconds})
    arguments = {
        "python": ["annulet", "glide", "annulet-sync", "redis-py", *shared],
        "node": ["annulet", "glide", "ioredis", *shared],
        "swift": [options.seconds],
    }
    for round_number in range(1, options.rounds + 1):
        progress(f"round {round_number} of {options.rounds}")
        for language in options.languages:
            yield from _run_client(language, store.nodes.profile, arguments[language])
        for name, row in RUST_ROWS.items():
            sample = store.measure(row, options.seconds)
            if sample.problem:
                raise BenchError(f"{name} failed: {sample.problem}")
            yield {"cell": name, "rate": sample.rate, "cpu_us": sample.client_cpu_us}


def _memory(profile: Path, options: argparse.Namespace) -> Iterator[Measurement]:
    for language in options.languages:
        progress(f"measuring {language}")
        count = [options.operations]
        arguments = ["memory", *(count if language == "swift" else ["--operations", *count])]
        yield from _run_client(language, profile, arguments)


def _run_client(language: str, profile: Path, arguments: list[Any]) -> Iterator[Measurement]:
    env = dict(os.environ)
    command: list[object]
    if language == "python":
        command = [*PYTHON, "python", ROOT / "bindings/python/bench/bench.py", "--profile"]
    elif language == "node":
        command = ["node", "--expose-gc", ROOT / "bindings/node/bench/bench.mjs", "--profile"]
    else:
        program = target_directory() / "swift/swift-bench/release/bench"
        command = [ROOT / "scripts/swift-env.sh", "run", ROOT, program]
        # Swift may run in a chroot, which shows only the source tree by default.
        if not profile.is_relative_to(ROOT):
            shown = (env.get("SWIFT_ENV_BIND"), str(profile.parent))
            env["SWIFT_ENV_BIND"] = ":".join(filter(None, shown))
    done = run([*command, profile, *arguments], CLIENT_SECONDS_MAX, env=env)
    lines = [line for line in done.stdout.splitlines() if line.startswith("{")]
    if not lines:
        raise BenchError(f"the {language} benchmark printed no measurement: {done.stdout!r}")
    for measurement in map(json.loads, lines):
        name = measurement["cell"].removeprefix(f"{language} ")
        yield measurement | {"cell": f"{language} {name}"}


if __name__ == "__main__":
    run_main(main)
