"""etcd, Valkey and Kvrocks: three processes each, with mutual TLS."""

from __future__ import annotations

import csv
import re
import socket
import ssl
import tempfile
from abc import abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from subprocess import Popen

from compare.machine import cores
from compare.processes import (
    COMMAND_SECONDS,
    BenchError,
    await_ready,
    run,
    start_server,
)
from compare.results import Tuning
from compare.rows import DataSet, Row
from compare.stores import LOAD_SECONDS_MAX, WARMUP_MS, Report, Store, Watch, parse_report
from harness import ROOT, Build, reserve_port

HOST = "127.0.0.1"
NODES = 3
LOAD_CONNECTIONS = 16
CONTROL_TIMEOUT_SECONDS = 30


@dataclass(frozen=True)
class PeerClient:
    """The program `annulet-bench-peers`."""

    path: Path
    # An older build has no YCSB workloads, no open loop and a fixed warm-up.
    is_current: bool

    def supports(self, row: Row) -> bool:
        return self.is_current or (row.workload in ("get", "put") and not row.peak)


class Peer(Store):
    # The value of `annulet-bench-peers --peer`.
    protocol: str
    # How the setup differs from that of the other stores, for the report.
    caveat: str | None = None
    nodes = NODES

    def __init__(
        self, data: DataSet, program: Path, client: PeerClient | None, certs: Path, stack: ExitStack
    ) -> None:
        super().__init__(data)
        self.program, self.client, self.certs = program, client, certs
        self.root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=certs.parent)))
        self.ports = [reserve_port(stack) for _ in range(self.nodes)]
        self.servers: list[Popen[str]] = []
        for node, command in enumerate(self.commands(stack)):
            (self.root / str(node)).mkdir(mode=0o700)
            self.servers.append(start_server(command, self.root / f"{node}.log", stack))
            if node == 0:
                await_ready(program.name, self.can_start_others, self.root)
        await_ready(program.name, self.is_ready, self.root)

    @abstractmethod
    def commands(self, stack: ExitStack) -> list[list[object]]:
        """The command of each node."""

    @abstractmethod
    def is_ready(self) -> bool: ...

    def can_start_others(self) -> bool:
        return True

    def endpoints(self) -> list[int]:
        return self.ports

    def thread_counts(self) -> list[int]:
        """The thread counts to probe besides the default."""
        return []

    def pids(self) -> list[int]:
        return [server.pid for server in self.servers]

    def check(self) -> None:
        if any(server.poll() is not None for server in self.servers):
            raise BenchError(f"a process of {self.program.name} has exited")

    def load(self, rows: list[Row]) -> None:
        command = self._command("get", self.data.keys, seconds=1, warmup_ms=0)
        run([*command, "--concurrency", 1, "--connections", LOAD_CONNECTIONS], LOAD_SECONDS_MAX)

    def generate(
        self, row: Row, seconds: int, tuning: Tuning | None, rate: int | None, watch: Watch
    ) -> Report:
        assert tuning
        command = self._command(row.workload, self.data.keys, seconds, WARMUP_MS)
        command += ["--no-load", "--concurrency", row.callers, "--connections", tuning.connections]
        command += ["--rate", rate] if rate else []
        return parse_report(run(command, seconds + COMMAND_SECONDS, watch))

    @contextmanager
    def connect(
        self, port: int, timeout: float = CONTROL_TIMEOUT_SECONDS
    ) -> Iterator[ssl.SSLSocket]:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(self.certs / "ca.pem")
        tls.load_cert_chain(self.certs / "client.pem", self.certs / "client.key")
        with (
            socket.create_connection((HOST, port), timeout) as plain,
            tls.wrap_socket(plain, server_hostname=HOST) as connection,
        ):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            yield connection

    def _command(self, workload: str, keys: int, seconds: int, warmup_ms: int) -> list[object]:
        assert self.client
        endpoints = ",".join(f"{HOST}:{port}" for port in self.endpoints())
        options: dict[str, object] = {
            "peer": self.protocol,
            "endpoints": endpoints,
            "ca": self.certs / "ca.pem",
            "cert": self.certs / "client.pem",
            "key": self.certs / "client.key",
            "workload": workload,
            "keys": keys,
            "value-size": self.data.value_size,
            "seconds": seconds,
        }
        if self.client.is_current:
            options["warmup-ms"] = warmup_ms
        return [self.client.path, "--json", *flags(options)]


class Etcd(Peer):
    protocol = "etcd"

    def commands(self, stack: ExitStack) -> list[list[object]]:
        peers = [f"https://{HOST}:{reserve_port(stack)}" for _ in range(NODES)]
        shared: dict[str, object] = {
            "initial-cluster": ",".join(f"{node}={url}" for node, url in enumerate(peers)),
            # With the default times, busy cores delay heartbeats enough to cause elections.
            "heartbeat-interval": 500,
            "election-timeout": 5000,
            "logger": "zap",
            "log-level": "warn",
        }
        for prefix in ("", "peer-"):
            shared[f"{prefix}trusted-ca-file"] = self.certs / "ca.pem"
            shared[f"{prefix}cert-file"] = self.certs / "server.pem"
            shared[f"{prefix}key-file"] = self.certs / "server.key"
        switches = ["--client-cert-auth", "--peer-client-cert-auth", "--enable-grpc-gateway=false"]
        commands: list[list[object]] = []
        for node, port in enumerate(self.ports):
            own: dict[str, object] = {
                "name": node,
                "data-dir": self.root / str(node),
                "listen-client-urls": f"https://{HOST}:{port}",
                "advertise-client-urls": f"https://{HOST}:{port}",
                "listen-peer-urls": peers[node],
                "initial-advertise-peer-urls": peers[node],
            }
            commands.append([self.program, *switches, *flags(shared | own)])
        return commands

    def is_ready(self) -> bool:
        command = self._command("get", keys=1, seconds=1, warmup_ms=0)
        return not parse_report(run([*command, "--concurrency", 1]))["errors"]


class Replicated(Peer):
    """A Redis-compatible primary with two asynchronous replicas."""

    protocol = "redis"

    def endpoints(self) -> list[int]:
        return self.ports[:1]

    def can_start_others(self) -> bool:
        # A replica that finds no primary waits a second before it tries again.
        return self.call(self.ports[0], "PING") == "PONG"

    def is_ready(self) -> bool:
        return all(self.info(port)["master_link_status"] == "up" for port in self.ports[1:])

    def check(self) -> None:
        super().check()
        if not self.is_ready():
            raise BenchError(f"a replica of {self.program.name} has lost its primary")

    def info(self, port: int, section: str = "replication") -> dict[str, str]:
        return dict(re.findall(r"(?m)^(\w+):(.*?)\r?$", self.call(port, f"INFO {section}")))

    def call(self, port: int, command: str) -> str:
        """Sends a command whose reply is a simple or a bulk string."""
        with self.connect(port) as connection, connection.makefile("rb") as replies:
            connection.sendall(f"{command}\r\n".encode())
            line = replies.readline().decode().strip()
            if line.startswith("$"):
                return replies.read(int(line[1:])).decode()
        if not line.startswith("+"):
            raise BenchError(f"{self.program.name} answered {command} with {line!r}")
        return line[1:]

    def node_options(self, node: int, primary_port: int) -> dict[str, object]:
        role = {"replicaof": f"{HOST} {primary_port}"} if node else {}
        return {
            **tls_options(self.certs, self.ports[node]),
            "tls-auth-clients": "yes",
            "dir": self.root / str(node),
            **role,
        }


class Valkey(Replicated):
    def commands(self, stack: ExitStack) -> list[list[object]]:
        options: dict[str, object] = {
            "port": 0,
            "tls-replication": "yes",
            "save": "",
            "appendonly": "yes",
            "appendfsync": "everysec",
            "repl-diskless-sync-delay": 0,
            # By default, a replica that falls behind is disconnected and stops costing anything.
            "client-output-buffer-limit": "replica 0 0 0",
        }
        nodes = (self.node_options(node, self.ports[0]) for node in range(self.nodes))
        return [[self.program, *flags(own | options)] for own in nodes]

    def thread_counts(self) -> list[int]:
        return sorted({min(cores(), count) for count in (2, 4, 8)} - {1})

    def configure(self, row: Row, tuning: Tuning | None) -> None:
        assert tuning
        self.call(self.ports[0], f"CONFIG SET io-threads {tuning.threads or 1}")
        for port in self.ports:
            self.call(port, f"CONFIG SET appendfsync {row.appendfsync}")

    def is_busy(self) -> bool:
        states = (self.info(port, "persistence") for port in self.ports)
        return any(state["aof_rewrite_in_progress"] != "0" for state in states)

    def generate(
        self, row: Row, seconds: int, tuning: Tuning | None, rate: int | None, watch: Watch
    ) -> Report:
        assert tuning
        if not row.pipelined:
            return super().generate(row, seconds, tuning, rate, watch)
        command: list[object] = [self.program.with_name("valkey-benchmark"), "--csv", "--tls"]
        command += ["--cacert", self.certs / "ca.pem", "--cert", self.certs / "client.pem"]
        command += ["--key", self.certs / "client.key", "-h", HOST, "-p", self.ports[0]]
        command += ["-c", tuning.connections, "-P", row.callers // tuning.connections]
        command += ["--duration", seconds, "-r", self.data.keys, "-d", self.data.value_size]
        verb, *value = ("get",) if row.workload == "get" else ("set", "__data__")
        self.call(self.ports[0], "CONFIG RESETSTAT")
        done = run([*command, verb, "bench-__rand_int__", *value], seconds + COMMAND_SECONDS, watch)
        # The tool reports neither the number of requests nor missing keys, but the server does.
        counters = self.info(self.ports[0], "stats commandstats")
        calls = dict(re.findall(r"(\w+)=(\d+)", counters.get(f"cmdstat_{verb}", "")))
        return parse_benchmark_csv(done.stdout) | {
            "seconds": seconds,
            "operations": int(calls.get("calls", 0)),
            "warmup_operations": 0,
            "errors": int(counters["total_error_replies"]),
            "not_found": int(counters["keyspace_misses"]),
        }


class Kvrocks(Replicated):
    # With `tls-replication`, replicas of version 2.14 often stall in the TLS handshake.
    caveat = "Kvrocks serves clients over TLS but replicates without it, which favours it."
    WORKERS_DEFAULT = 8
    # A worker blocks while it syncs, so more workers let more writes share one fsync.
    WORKERS_MANY = 64

    def commands(self, stack: ExitStack) -> list[list[object]]:
        options: dict[str, object] = {
            "rocksdb.write_options.sync": "yes",
            "replication-group-sync": "yes",
            "log-dir": "stdout",
            "log-level": "warning",
        }
        plain = [reserve_port(stack) for _ in self.ports]
        return [
            [self.program, "--port", port, *flags(self.node_options(node, plain[0]) | options)]
            for node, port in enumerate(plain)
        ]

    def thread_counts(self) -> list[int]:
        return sorted({cores(), self.WORKERS_MANY} - {self.WORKERS_DEFAULT})

    def configure(self, row: Row, tuning: Tuning | None) -> None:
        assert tuning
        self.call(self.ports[0], f"CONFIG SET workers {tuning.threads or self.WORKERS_DEFAULT}")


KINDS: dict[str, type[Peer]] = {"etcd": Etcd, "valkey": Valkey, "kvrocks": Kvrocks}


def find_program(store: str) -> Path | None:
    """The server of a peer, on the PATH or where `make bench-setup` installs it."""
    program = "valkey-server" if store == "valkey" else store
    try:
        return Path(run([ROOT / "scripts/tool.sh", "--find", program]).stdout.strip())
    except BenchError:
        return None


def version_of(program: Path) -> str:
    found = re.search(r"\d+\.\d+\.\d+", run([program, "--version"]).stdout)
    return found[0] if found else "unknown"


def make_certificates(build: Build, work: Path) -> Path:
    certs = work / "certs"
    build.run("cert", "ca", "--dir", certs)
    build.run("cert", "peer", "server", "--host", HOST, "--dir", certs)
    build.run("cert", "client", "client", "--dir", certs)
    return certs


def tls_options(certs: Path, port: int) -> dict[str, object]:
    """The settings that Redis, Valkey and Kvrocks share."""
    return {
        "bind": HOST,
        "tls-port": port,
        "tls-cert-file": certs / "server.pem",
        "tls-key-file": certs / "server.key",
        "tls-ca-cert-file": certs / "ca.pem",
        "tls-protocols": "TLSv1.3",
    }


def flags(options: dict[str, object]) -> list[object]:
    return [word for name, value in options.items() for word in (f"--{name}", value)]


def parse_benchmark_csv(text: str) -> Report:
    try:
        (line,) = csv.DictReader(line for line in text.splitlines() if line.startswith('"'))
        return {
            "ops_per_second": float(line["rps"]),
            "p50_us": float(line["p50_latency_ms"]) * 1000,
            "p99_us": float(line["p99_latency_ms"]) * 1000,
        }
    except (ValueError, KeyError, TypeError) as error:
        raise BenchError(f"valkey-benchmark printed no report: {text!r}") from error
