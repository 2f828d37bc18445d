"""Annulet and Valkey under the blocking Python clients of `workers`."""

from __future__ import annotations

import json
import os
import sys
from dataclasses import asdict

from compare.peers import HOST, Valkey
from compare.processes import COMMAND_SECONDS, BenchError, run
from compare.results import Tuning
from compare.rows import Row
from compare.stores import Annulet, Report, Store, Watch, parse_report
from compare.workers import Load, key_name
from harness import ROOT, Build

# The Makefile installs redis-py and hiredis here.
PEER_PACKAGES = ROOT / "target/python/bench"
MODULES = {
    "annulet": {"annulet.sync": "client"},
    "valkey": {"redis": "redis-py", "hiredis": "hiredis"},
}
WARMUP_SECONDS = 0.25


class BlockingAnnulet(Annulet):
    def load(self, rows: list[Row]) -> None:
        self.nodes.cli("bucket", "create", "async", "--mode", "lww", "--durability", "async")
        super().load(rows)

    def generate(
        self, row: Row, seconds: int, tuning: Tuning | None, rate: int | None, watch: Watch
    ) -> Report:
        connection: dict[str, object] = {"profile": str(self.nodes.profile)}
        return _generate(self, row, seconds, connection, _environment(self.build))


class BlockingValkey(Valkey):
    def load(self, rows: list[Row]) -> None:
        size = self.data.value_size
        with self.connect(self.ports[0]) as connection, connection.makefile("rb") as replies:
            for key in map(key_name, range(self.data.keys)):
                connection.sendall(f"SET {key} {os.urandom(size).hex()[:size]}\r\n".encode())
            if failures := {replies.readline() for _ in range(self.data.keys)} - {b"+OK\r\n"}:
                raise BenchError(f"{self.program.name} answered SET with {failures.pop()!r}")

    def generate(
        self, row: Row, seconds: int, tuning: Tuning | None, rate: int | None, watch: Watch
    ) -> Report:
        connection = {
            "host": HOST,
            "port": self.ports[0],
            "ssl": True,
            "ssl_ca_certs": str(self.certs / "ca.pem"),
            "ssl_certfile": str(self.certs / "client.pem"),
            "ssl_keyfile": str(self.certs / "client.key"),
            # The connection pool and a timeout each add system calls to every command.
            "single_connection_client": True,
            "socket_timeout": None,
        }
        return _generate(self, row, seconds, connection, _environment(None))


def client_versions(store: str, build: Build) -> dict[str, str]:
    """The versions of a store's Python packages. Raises BenchError if one cannot be imported."""
    env = _environment(build if store == "annulet" else None)
    versions = {}
    for name, title in MODULES[store].items():
        code = f"import {name} as module; print(getattr(module, '__version__', ''))"
        if version := run([sys.executable, "-c", code], env=env).stdout.strip():
            versions[title] = version
    return versions


def _environment(build: Build | None) -> dict[str, str]:
    """The environment of a build's client, or that of redis-py."""
    env, packages = (build.env(), build.python) if build else (dict(os.environ), PEER_PACKAGES)
    # redis-py would load all of the system's CAs in each process, which delays the start.
    env["SSL_CERT_FILE"] = os.devnull
    return env | {"PYTHONPATH": f"{ROOT / 'tests/benchmarks'}{os.pathsep}{packages}"}


def _generate(
    store: Store, row: Row, seconds: int, connection: dict[str, object], env: dict[str, str]
) -> Report:
    load = Load(
        module="annulet.sync" if row.store == "annulet" else "redis",
        connection=connection,
        servers=store.pids(),
        processes=row.callers,
        workload=row.workload,
        bucket=row.bucket,
        level=row.level,
        rewrites=row.rewrites,
        waits=row.waits,
        keys=row.data.keys,
        value_size=row.data.value_size,
        warmup_seconds=WARMUP_SECONDS,
        seconds=seconds,
    )
    command = [sys.executable, "-m", "compare.workers", json.dumps(asdict(load))]
    return parse_report(run(command, seconds + COMMAND_SECONDS, env=env))
