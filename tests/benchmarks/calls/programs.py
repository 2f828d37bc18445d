"""The interfaces that run in other processes: Rust, Node, Swift, the gateway and the CLI."""

from __future__ import annotations

import http.client
import json
import os
import ssl
import subprocess
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from calls.resp import GATEWAY_CALLS, Connection
from calls.table import Input
from calls.timing import Call, Interface, Sample, in_process
from compare.options import target_directory
from compare.peers import HOST, flags
from compare.processes import BenchError, progress, spawn
from harness import PATIENCE, ROOT, await_output, reserve_port, running
from nodes import Nodes

# Keys in a page of the gateway's listing.
PAGE_KEYS = 1_000


def drivers(nodes: Nodes, names: Collection[str], stack: ExitStack) -> Iterator[Interface]:
    """A driver prints its calls as a line of JSON. It then answers each line with the samples."""
    node = ["node", Path(__file__).with_name("node.mjs"), nodes.profile]
    if "rust" in names:
        program = nodes.build.binary.with_name("annulet-bench-calls")
        yield driver("rust", [program, nodes.profile], stack)
    if "node" in names:
        yield driver("node", [*node, "client"], stack)
    for name in (name for name in ("keyv", "express-rate-limit") if name in names):
        adapter = driver(name, [*node, name], stack)
        yield replace(adapter, modes=("lww", "strong"), has_own_format=True)
    swift = target_directory() / "swift/swift-bench/release/calls"
    if "swift" in names and swift.exists():
        # Swift may run in a chroot, which shows only the source tree by default.
        env = os.environ | {"SWIFT_ENV_BIND": str(nodes.root)}
        command = [ROOT / "scripts/swift-env.sh", "run", ROOT, swift, nodes.profile]
        yield driver("swift", command, stack, env)
    elif "swift" in names:
        progress("Swift is not installed, and is skipped")


def driver(
    name: str, command: Sequence[object], stack: ExitStack, env: Mapping[str, str] | None = None
) -> Interface:
    def receive() -> list[Any]:
        assert process.stdout
        if not (line := process.stdout.readline()):
            raise BenchError(f"the {name} driver has exited")
        return list(json.loads(line))

    def run(call: str, bucket: str, inputs: list[Input]) -> list[Sample]:
        turn = {"call": call, "bucket": bucket, "inputs": inputs}
        print(json.dumps(turn), file=process.stdin, flush=True)
        return [(seconds, int(found)) for seconds, found in receive()]

    pipe = subprocess.PIPE
    process = stack.enter_context(spawn(command, stdin=pipe, stdout=pipe, env=env))
    return Interface(name, [str(call) for call in receive()], run)


class Http:
    """A bucket of the gateway's HTTP API."""

    def __init__(self, connection: http.client.HTTPConnection, bucket: str) -> None:
        self.connection, self.path = connection, f"/v1/kv/{bucket}"

    def send(self, method: str, key: str, value: bytes | None = None, **headers: str) -> int:
        self.connection.request(method, f"{self.path}/{key}", value, headers)
        response = self.connection.getresponse()
        response.read()
        return int(response.status < 300)

    def list_keys(self, prefix: str) -> int:
        query, found = {"prefix": prefix, "limit": PAGE_KEYS}, 0
        while True:
            self.connection.request("GET", f"{self.path}?{urlencode(query)}")
            page = json.load(self.connection.getresponse())
            found += len(page["entries"])
            if not page["cursor"]:
                return found
            query["cursor"] = page["cursor"]


HTTP_CALLS: dict[str, Call] = {
    "get": lambda h, keys, _, __: int(h.send("GET", keys[0])),
    "exists": lambda h, keys, _, __: int(h.send("HEAD", keys[0])),
    "scan": lambda h, _, prefix, __: int(h.list_keys(prefix)),
    "scan_group": lambda h, _, prefix, __: int(h.list_keys(prefix)),
    "put": lambda h, keys, _, value: int(h.send("PUT", keys[0], value)),
    "delete": lambda h, keys, _, __: int(h.send("DELETE", keys[0])),
    "put_if_absent": lambda h, keys, _, v: int(h.send("PUT", keys[0], v, **{"If-None-Match": "*"})),
}


def gateway(
    nodes: Nodes, certs: Path, buckets: Sequence[str], stack: ExitStack
) -> Iterator[Interface]:
    """Both protocols, with TLS. `buckets` become the Redis databases."""
    http_port, redis_port, log = reserve_port(stack), reserve_port(stack), nodes.root / "gateway"
    options: dict[str, object] = {
        "listen": f"{HOST}:{http_port}",
        "redis": f"{HOST}:{redis_port}",
        "tls-cert": certs / "server.pem",
        "tls-key": certs / "server.key",
    }
    databases = [f"--db={number}={bucket}" for number, bucket in enumerate(buckets)]
    command = nodes.build.command("--json", "gateway", "--no-auth", *flags(options), *databases)
    process = stack.enter_context(running(command, log, nodes.build.env(nodes.profile)))
    await_output(process, log, "redis_url")
    tls = ssl.create_default_context(cafile=certs / "ca.pem")

    def open_http(bucket: str) -> Http:
        # The gateway closes an idle connection.
        connection.close()
        connection.connect()
        return Http(connection, bucket)

    connection = http.client.HTTPSConnection(HOST, http_port, context=tls)
    stack.enter_context(closing(connection))
    yield in_process("http", HTTP_CALLS, open_http)
    open_redis = cache(lambda bucket: Connection(redis_port, buckets.index(bucket), certs))
    yield in_process("redis", GATEWAY_CALLS, open_redis, modes=("lww", "strong"))


class Command:
    """A program with the arguments that select a bucket or a database."""

    def __init__(self, before: Sequence[object], after: Sequence[object] = ()) -> None:
        self.before, self.after = list(map(str, before)), list(map(str, after))

    def run(self, *words: str, stdin: bytes = b"") -> bytes:
        command = [*self.before, *words, *self.after]
        done = subprocess.run(command, input=stdin, capture_output=True, timeout=PATIENCE)
        if done.returncode:
            raise BenchError(f"{words[0]} failed: {done.stderr.decode()}")
        return done.stdout

    def once(self, *words: str, stdin: bytes = b"") -> int:
        self.run(*words, stdin=stdin)
        return 1

    def lines(self, *words: str) -> int:
        return self.run(*words).count(b"\n")


def as_text(value: bytes) -> str:
    return value.hex()[: len(value)]


CLI_CALLS: dict[str, Call] = {
    "get": lambda c, keys, _, __: int(c.once("get", keys[0])),
    "exists": lambda c, keys, _, __: int(c.once("exists", keys[0])),
    "multi_get": lambda c, keys, _, __: len(keys) * int(c.once("mget", *keys)),
    "scan": lambda c, *_: int(c.lines("scan", "--keys")),
    "put": lambda c, keys, _, value: int(c.once("put", keys[0], "-", stdin=value)),
    "multi_put": lambda c, keys, _, value: (
        len(keys) * int(c.once("mput", *(f"{key}={as_text(value)}" for key in keys)))
    ),
    "delete": lambda c, keys, _, __: int(c.once("delete", keys[0])),
    "increment": lambda c, keys, _, __: int(c.run("increment", keys[0])),
}
VALKEY_CLI_CALLS: dict[str, Call] = {
    "get": lambda c, keys, _, __: int(c.once("GET", keys[0])),
    "exists": lambda c, keys, _, __: int(c.run("EXISTS", keys[0])),
    "multi_get": lambda c, keys, _, __: len(keys) * int(c.once("MGET", *keys)),
    "scan": lambda c, *_: int(c.lines("--scan", "--count", str(PAGE_KEYS))),
    "put": lambda c, keys, _, value: int(c.once("-x", "SET", keys[0], stdin=value)),
    "multi_put": lambda c, keys, _, value: (
        len(keys) * int(c.once("MSET", *(word for key in keys for word in (key, as_text(value)))))
    ),
    "delete": lambda c, keys, _, __: int(c.run("DEL", keys[0])),
    "increment": lambda c, keys, _, __: int(c.run("INCR", keys[0])),
}


def cli(nodes: Nodes) -> Interface:
    def open_bucket(bucket: str) -> Command:
        return Command([nodes.build.binary, "--profile", nodes.profile], ["--bucket", bucket])

    return in_process("cli", CLI_CALLS, open_bucket, is_command=True)
