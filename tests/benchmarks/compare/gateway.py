"""The gateway's Redis protocol, beside the native client, Valkey and Kvrocks.

Fails only on a wrong result. See tests/benchmarks/README.md.
"""

from __future__ import annotations

import json
import os
import resource
import socket
import ssl
import statistics
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from compare import machine
from compare.options import add, integer, shared_parser, target_directory
from compare.peers import (
    CONTROL_TIMEOUT_SECONDS,
    HOST,
    KINDS,
    Peer,
    find_program,
    flags,
    make_certificates,
    parse_benchmark_csv,
    version_of,
)
from compare.processes import COMMAND_SECONDS, BenchError, progress, run, run_main
from compare.results import Tuning
from compare.rows import DataSet, Row
from compare.stores import Annulet, Report, Store, find_build
from figures import Figure
from harness import Build, await_output, reserve_port, running

CONNECTIONS = 50
PIPELINE = 16
VALUE_BYTES = 100
PROBE_SECONDS = 1
IDLE_CONNECTIONS = 1000
IDLE_MIB_MAX = 50
NATIVE_SHARE_MIN = 0.6
# The key names are those of `annulet bench`.
COMMANDS = {"GET": ["GET", "bench-__rand_int__"], "SET": ["SET", "bench-__rand_int__", "__data__"]}


class Load(NamedTuple):
    command: str
    # Commands in flight on each connection.
    depth: int

    def __str__(self) -> str:
        return self.command + (" pipelined" if self.depth > 1 else "")


LOADS = [Load(command, depth) for command in COMMANDS for depth in (1, PIPELINE)]
# Measures for a number of seconds.
Run = Callable[[int], Report]
# A load, and the name of a store.
Cell = tuple[Load, str]


@dataclass
class Benchmark:
    data: DataSet
    bucket: str
    rounds: int
    seconds: int
    certs: Path
    # The directory of valkey-benchmark and valkey-cli.
    tools: Path
    reports: dict[Cell, list[Report]] = field(default_factory=dict)

    def measure_annulet(self, store: Annulet) -> None:
        store.load([self._row(LOADS[0])])
        with self._gateway(store) as (port, _):
            self._check_loaded(port)
            store.settle()
            cells: dict[Cell, dict[str, Run]] = {}
            for load in LOADS:
                cells[load, "gateway"] = {"default": partial(self._run_redis, store, port, load)}
                cells[load, "native"] = {
                    f"batch {size}": partial(
                        run_native, store, replace(self._row(load), batch=size)
                    )
                    for size in sorted({1, load.depth})
                }
            self._measure(cells)

    def measure_peer(self, name: str, peer: Peer) -> None:
        port, keys = peer.ports[0], self.data.keys
        self._generate(port, Load("SET", PIPELINE), "--sequential", "-n", keys)
        self._check_loaded(port)
        peer.settle()

        def run_with(load: Load, threads: int | None, seconds: int) -> Report:
            peer.configure(self._row(load), Tuning(CONNECTIONS, threads))
            return self._run_redis(peer, port, load, seconds)

        def variants(load: Load) -> dict[str, Run]:
            counts = [None, *peer.thread_counts()]
            return {f"{n} threads" if n else "default": partial(run_with, load, n) for n in counts}

        self._measure({(load, name): variants(load) for load in LOADS})

    def measure_idle(self, store: Annulet) -> Figure:
        """Uses a new gateway, whose allocator holds no memory from an earlier load."""
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        tls = ssl.create_default_context(cafile=self.certs / "ca.pem")
        with self._gateway(store) as (port, pid), ExitStack() as stack:
            before = machine.resident_mib(pid)
            for _ in range(IDLE_CONNECTIONS):
                plain = socket.create_connection((HOST, port), CONTROL_TIMEOUT_SECONDS)
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                connection = stack.enter_context(tls.wrap_socket(plain, server_hostname=HOST))
                connection.sendall(b"GET absent\r\n")
                if (reply := connection.recv(1024)) != b"$-1\r\n":
                    raise BenchError(f"the gateway answered GET with {reply!r}")
            total = machine.resident_mib(pid)
        added = total - before
        text = (
            f"{IDLE_CONNECTIONS:,} idle connections: {added:.1f} of the gateway's {total:.1f} MiB"
        )
        return Figure(text, f"under {IDLE_MIB_MAX} MiB", added < IDLE_MIB_MAX)

    def _measure(self, cells: dict[Cell, dict[str, Run]]) -> None:
        """Measures the fastest variant of each cell, in rounds of alternating order."""
        order = [(cell, fastest(variants)) for cell, variants in cells.items()]
        for _ in range(self.rounds):
            for cell, setting in order:
                report = cells[cell][setting](self.seconds) | {"setting": setting}
                progress(f"{cell[1]} {cell[0]}: {report['ops_per_second']:,.0f}/s")
                self.reports.setdefault(cell, []).append(report)
            order.reverse()

    @contextmanager
    def _gateway(self, store: Annulet) -> Iterator[tuple[int, int]]:
        """Runs a gateway, and yields its port and its process id."""
        with ExitStack() as stack:
            port, log = reserve_port(stack), store.nodes.root / "gateway"
            options: dict[str, object] = {
                "redis": f"{HOST}:{port}",
                "db": f"0={self.bucket}",
                "tls-cert": self.certs / "server.pem",
                "tls-key": self.certs / "server.key",
            }
            command = store.build.command("--json", "gateway", "--no-auth", *flags(options))
            env = store.build.env(store.nodes.profile)
            process = stack.enter_context(running(command, log, env))
            await_output(process, log, "redis_url")
            yield port, process.pid

    def _row(self, load: Load) -> Row:
        workload = "get" if load.command == "GET" else "put"
        return Row(self.data, CONNECTIONS * load.depth, "annulet", workload, self.bucket)

    def _run_redis(self, store: Store, port: int, load: Load, seconds: int) -> Report:
        report = self._generate(port, load, "--duration", seconds)
        store.settle()
        store.check()
        return report

    def _generate(self, port: int, load: Load, *options: object) -> Report:
        """Runs valkey-benchmark, which fails at the first error reply."""
        command = [*self._tool("valkey-benchmark", port), "--csv", *options, "-d", VALUE_BYTES]
        command += ["-c", CONNECTIONS, "-P", load.depth, "-r", self.data.keys]
        done = run([*command, *COMMANDS[load.command]], self.seconds + COMMAND_SECONDS)
        return parse_benchmark_csv(done.stdout)

    def _check_loaded(self, port: int) -> None:
        """Reads a sample of the keys, because valkey-benchmark does not report misses."""
        numbers = range(self.data.keys - 1, -1, -max(1, self.data.keys // 100))
        keys = [f"bench-{number:012}" for number in numbers]
        found = run([*self._tool("valkey-cli", port), "EXISTS", *keys]).stdout.strip()
        if found != str(len(keys)):
            raise BenchError(f"EXISTS returned {found} for {len(keys)} loaded keys")

    def _tool(self, name: str, port: int) -> list[object]:
        files = {"cacert": "ca.pem", "cert": "client.pem", "key": "client.key"}
        tls = flags({flag: self.certs / file for flag, file in files.items()})
        return [self.tools / name, "-h", HOST, "-p", port, "--tls", *tls]


def run_native(store: Annulet, row: Row, seconds: int) -> Report:
    sample = store.measure(row, seconds)
    if sample.problem:
        raise BenchError(f"{row.name}: {sample.problem}")
    return sample.report


def fastest(variants: dict[str, Run]) -> str:
    """Probes each variant. The probe of a single variant is its warm-up."""
    return max(variants, key=lambda name: variants[name](PROBE_SECONDS)["ops_per_second"])


def median(reports: list[Report], name: str = "ops_per_second") -> float:
    return float(statistics.median(report[name] for report in reports))


def table(reports: dict[Cell, list[Report]]) -> Iterator[str]:
    yield "| load | store | operations/s | range | p50 ms | p99 ms | setting |"
    yield "|---|---|--:|--:|--:|--:|---|"
    for (load, store), rounds in sorted(reports.items(), key=lambda item: item[0][0]):
        rates = [report["ops_per_second"] for report in rounds]
        p50, p99 = (median(rounds, name) / 1000 for name in ("p50_us", "p99_us"))
        yield (
            f"| {load} | {store} | {median(rounds):,.0f} | {min(rates):,.0f} to {max(rates):,.0f} "
            f"| {p50:.2f} | {p99:.2f} | {rounds[0]['setting']} |"
        )


def ratios(reports: dict[Cell, list[Report]]) -> Iterator[Figure]:
    targets = [(Load(command, PIPELINE), "native", NATIVE_SHARE_MIN) for command in COMMANDS]
    targets += [(Load("SET", depth), "kvrocks", 1) for depth in (1, PIPELINE)]
    for load, other, least in targets:
        ratio = median(reports[load, "gateway"]) / median(reports[load, other])
        yield Figure(f"{load}, gateway / {other}: {ratio:.2f}", f"over {least}", ratio > least)


def require_program(store: str) -> Path:
    if not (program := find_program(store)):
        raise BenchError(f"{store} is not installed: run `make bench-setup`")
    return program


def main() -> int:
    parser = shared_parser(
        "make bench CASES=redis", "Measures the gateway's Redis protocol.", rounds=2, seconds=2
    )
    add(parser, "keys", integer(1000, 1 << 31), "100000", "number of keys")
    parser.add_argument(
        "--strong", action="store_true", help="use a strong bucket, without targets"
    )
    options = parser.parse_args()
    if os.environ.get("ANNULET_BIN") and not options.bin_dir:
        build = Build.current()
    else:
        build = find_build(options.bin_dir or target_directory() / "dist")
    programs = {name: require_program(name) for name in ("valkey", "kvrocks")}
    data = DataSet("redis", options.keys, VALUE_BYTES)
    bucket = "strong" if options.strong else "default"
    with machine.work_directory(options.bench_dir) as work:
        setup = machine.describe(work) | {name: version_of(at) for name, at in programs.items()}
        certs, tools = make_certificates(build, work), programs["valkey"].parent
        benchmark = Benchmark(data, bucket, options.rounds, options.seconds, certs, tools)
        with ExitStack() as stack:
            annulet = Annulet(data, build, work, stack)
            benchmark.measure_annulet(annulet)
            idle = benchmark.measure_idle(annulet)
        for name, program in programs.items():
            with ExitStack() as stack:
                benchmark.measure_peer(name, KINDS[name](data, program, None, certs, stack))
    reports = benchmark.reports
    figures = [idle] if options.strong else [*ratios(reports), idle]
    print(", ".join(f"{name} {value}" for name, value in setup.items()))
    print("", *table(reports), "", sep="\n")
    for figure in figures:
        print(f"{figure.text} (target: {figure.target}; {'met' if figure.met else 'MISSED'})")
    samples = {f"{store} {load}": rounds for (load, store), rounds in reports.items()}
    results = {"setup": setup, "bucket": bucket, "samples": samples, "idle": idle.text}
    options.out_dir.mkdir(parents=True, exist_ok=True)
    (options.out_dir / "redis.json").write_text(json.dumps(results, indent=1))
    return 0


if __name__ == "__main__":
    run_main(main)
