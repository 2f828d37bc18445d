"""The training for profile-guided optimisation: `train.py cli|python|node|swift DIRECTORY`.

Code that does not run here is optimised for size, so the load covers every bucket mode and the
background work. Its value sizes and concurrencies differ from those of the benchmarks.
"""

from __future__ import annotations

import http.client
import itertools
import os
import socket
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import BinaryIO

from harness import ROOT, Build, Cluster, await_output, execute, lay_out, reserve_port, running

HERE = Path(__file__).parent
TIMEOUT_SECONDS = 1800
BUCKETS = {
    "siblings": "--mode siblings",
    "strong": "--mode strong",
    "cache": "--cache 16MiB",
    "async": "--mode lww --durability async",
    # The keys of `bench` then form one group.
    "grouped": "--mode lww --group-by=-",
}
# The callers, keys per call, value bytes and keys of each load. A lone caller is the slowest and
# the commonest, so it runs most often.
SHAPES = [(1, 1, 300, 2000), (1, 1, 2000, 500), (5, 1, 700, 2000), (96, 1, 40, 8000)]
BULK_SHAPES = [(3, 24, 200, 30_000), (2, 1, 9000, 3000), (3, 1, 300_000, 60)]
GATEWAY_CONNECTIONS = 6
GATEWAY_ROUNDS = 250
SCRIPT = "redis.call('SET', KEYS[1], ARGV[1]); return redis.call('GET', KEYS[1])"


def bench(cluster: Cluster, bucket: str, workload: str, shape: tuple[int, ...], *more: str) -> None:
    callers, batch, size, keys = shape
    options = (
        f"--bucket {bucket} --workload {workload} --concurrency {callers} --batch {batch} "
        f"--value-size {size} --keys {keys} --seconds 600ms --warmup 0 --timeout 60s"
    )
    cluster.cli("bench", *options.split(), *more)


def train_nodes(cluster: Cluster) -> None:
    for shape in SHAPES:
        for bucket in ["default", *BUCKETS]:
            bench(cluster, bucket, "mixed", shape)
        bench(cluster, "default", "ycsb-b", shape, "--level", "one", "--no-load")
        bench(cluster, "default", "ycsb-c", shape, "--level", "one", "--no-load")
        bench(cluster, "default", "ycsb-c", shape, "--no-load")
    for shape in BULK_SHAPES:
        bench(cluster, "cache", "put", shape)
        bench(cluster, "default", "put", shape)
        bench(cluster, "default", "get", shape, "--level", "one", "--no-load")
    # `bench` has no batches for a siblings bucket, but concurrent gets share messages too.
    reads = {"default": BULK_SHAPES[0], "strong": BULK_SHAPES[0], "siblings": SHAPES[3]}
    for bucket, shape in reads.items():
        bench(cluster, bucket, "get", shape)
        for flags in ([], ["--keys"]):
            cluster.build.run("scan", "--bucket", bucket, *flags, profile=cluster.profile)
    for limit, flags in itertools.product(("20", "5000"), ([], ["--reverse"])):
        scan = ["scan", "--bucket", "grouped", "--prefix", "bench-", "--limit", limit, *flags]
        cluster.build.run(*scan, profile=cluster.profile)
    # Hints and repair, and then reads from files instead of memtables.
    cluster.stop(3)
    bench(cluster, "default", "put", SHAPES[2], "--no-load")
    cluster.stop(1, 2)
    cluster.start(1, 2, 3)
    bench(cluster, "default", "ycsb-f", (12, 1, 200, 30_000), "--no-load")
    cluster.cli("backup", cluster.root / "backup", "--bucket", "default")
    cluster.configure_joiner(4)
    cluster.start(4)
    cluster.cli("node", "join", cluster.addresses[4])


def read_reply(replies: BinaryIO) -> None:
    line = replies.readline()
    if line[:1] in (b"", b"-"):
        raise RuntimeError(f"the gateway answered {line!r}")
    if line[:1] == b"$" and (length := int(line[1:])) >= 0:
        replies.read(length + 2)
    elif line[:1] == b"*":
        for _ in range(int(line[1:])):
            read_reply(replies)


def send_commands(port: int, caller: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as link, link.makefile("rb") as replies:

        def pipeline(*commands: str) -> None:
            arrays = (command.split("|") for command in commands)
            text = (f"*{len(a)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in a) for a in arrays)
            link.sendall("".join(text).encode())
            for _ in commands:
                read_reply(replies)

        is_strong = caller % 2
        pipeline(f"SELECT|{is_strong}")
        for number, size in zip(range(GATEWAY_ROUNDS), itertools.cycle([60, 900, 5000])):
            key, value = f"{caller}:{number % 40}", "v" * size
            for command in (f"SET|{key}|{value}|EX|90", *[f"GET|{key}"] * 4, f"TTL|{key}"):
                pipeline(command)
            pipeline(*(f"SET|{key}:{at}|{value[:200]}" for at in range(10)))
            pipeline(*(f"GET|{key}:{at % 12}" for at in range(40)))
            pipeline(f"MGET|{key}|{key}:1", f"EXPIRE|{key}:2|1", f"DEL|{key}:3")
            if is_strong:
                pipeline(f"HSET|h{caller}|{key}|{value[:80]}", f"HGETALL|h{caller}", "INCR|count")
                pipeline("MULTI", f"INCR|n{key}", f"EXPIRE|n{key}|90", "EXEC")
                pipeline(f"EVAL|{SCRIPT}|1|{key}|{value}")


def send_requests(port: int, caller: int) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as link:
        for number in range(GATEWAY_ROUNDS):
            for method, body in [("PUT", os.urandom(600)), ("GET", None), ("GET", None)]:
                link.request(method, f"/v1/kv/default/http{caller}:{number % 40}", body)
                response = link.getresponse()
                if (text := response.read()) and response.status >= 300:
                    raise RuntimeError(f"the gateway answered {text!r}")


def train_gateway(cluster: Cluster) -> None:
    with ExitStack() as stack:
        web, redis = reserve_port(stack), reserve_port(stack)
        options = f"--no-auth --listen 127.0.0.1:{web} --redis 127.0.0.1:{redis}"
        options += " --db 0=default --db 1=strong"
        command = cluster.build.command("--json", "gateway", "--timeout", "60s", *options.split())
        log = cluster.root / "gateway"
        gateway = stack.enter_context(running(command, log, cluster.build.env(cluster.profile)))
        await_output(gateway, log, "redis_url")
        with ThreadPoolExecutor(GATEWAY_CONNECTIONS) as pool:
            for send, port in [(send_commands, redis), (send_requests, web)]:
                list(pool.map(send, itertools.repeat(port), range(GATEWAY_CONNECTIONS)))
        gateway.terminate()
        gateway.wait()


def train_client(cluster: Cluster, language: str) -> None:
    # The linker drops the profiler from a static library unless it is named.
    symbol = f"{'_' * (sys.platform == 'darwin')}__llvm_profile_runtime"
    # Apple's linker needs the option and its value as separate words.
    profiler = ["-Xlinker", "-u", "-Xlinker", symbol]
    command = {
        "python": [ROOT / "scripts/python.sh", "run", "python", HERE / "client.py"],
        "node": ["node", HERE / "client.mjs"],
        "swift": [ROOT / "scripts/swift.sh", "run", *profiler, "train"],
    }[language]
    env = cluster.build.env() | {"SWIFT_PACKAGE": str(HERE / "swift-client")}
    execute([*map(str, command), str(cluster.profile)], env, timeout=TIMEOUT_SECONDS)


def main(part: str, directory: str) -> None:
    build = Build.current()
    with tempfile.TemporaryDirectory(dir=directory) as work:
        root = Path(work, "cluster")
        lay_out(build, root, partitions=64)
        with Cluster(build, root) as cluster:
            cluster.start(*cluster.addresses)
            cluster.await_feature_level(build)
            for name, options in BUCKETS.items():
                cluster.cli("bucket", "create", name, *options.split())
            if part == "cli":
                train_gateway(cluster)
                train_nodes(cluster)
            else:
                train_client(cluster, part)
            # A process writes its profile only when it exits cleanly.
            cluster.stop(*cluster.addresses)


if __name__ == "__main__":
    main(*sys.argv[1:])
