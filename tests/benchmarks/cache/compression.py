"""What `blob_compression` costs with incompressible values, and what it saves on text."""

from __future__ import annotations

import os
import statistics
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial

import annulet.sync

from cache.hit_ratio import checked
from cache.servers import bench
from compare.peers import flags
from compare.processes import BenchError
from figures import Figure, spread
from harness import ROOT, Build
from nodes import MIB, Nodes, cluster

VALUES = 256
PUT_KEYS = 100_000
ROUNDS = 6
ROUND_SECONDS = 1
TEXT_BYTES = 16 << 10


def speed(build: Build, scale: float) -> Iterator[Figure]:
    load: dict[str, object] = {"value-size": MIB, "concurrency": 8, "warmup": 0.1}
    gets = load | {"workload": "get", "keys": max(round(VALUES * scale), 16)}
    puts = load | {"workload": "put", "keys": PUT_KEYS}
    # No value fits into this cache, and no pass of one cluster runs during the other's turn.
    start = partial(cluster, limits="reclaim_ms = 3600000\n", cache_bytes=MIB)
    with start(using(build, "none")) as plain, start(using(build, "lz4")) as lz4:
        for nodes in (plain, lz4):
            nodes.cli("bench", *flags(gets | {"seconds": 1, "level": "all"}))
            flush(nodes)
        for name, options, is_cold in (
            ("gets from the page cache", gets | {"level": "one"}, False),
            ("gets from disk", gets | {"level": "one"}, True),
            ("puts", puts, False),
        ):
            rates: dict[Nodes, list[float]] = {plain: [], lz4: []}
            for number in range(max(round(ROUNDS * scale), 1)):
                for nodes in reversed(rates) if number % 2 else rates:
                    rates[nodes].append(rate_of(nodes, options, is_cold=is_cold))
            ratios = [a / b for a, b in zip(rates[lz4], rates[plain], strict=True)]
            text = (
                f"1 MiB {name}: {statistics.median(rates[plain]):,.0f} a second with none, "
                f"{statistics.median(rates[lz4]):,.0f} with lz4, ratio {spread(ratios)}"
            )
            yield Figure(text, "above 0.9", statistics.median(ratios) > 0.9)


def space(build: Build, _scale: float) -> Iterator[Figure]:
    for setting in ("lz4", "zstd"):
        with (
            cluster(using(build, setting), nodes=1) as nodes,
            annulet.sync.connect(profile=nodes.profile) as client,
        ):
            for kind, pattern in (
                ("Markdown", "docs/**/*.md"),
                ("JSON", "tests/conformance/*.json"),
            ):
                text = b"".join(path.read_bytes() for path in sorted(ROOT.glob(pattern)))
                starts = range(0, len(text) - TEXT_BYTES, TEXT_BYTES)
                entries = {f"{kind}-{at}": text[at : at + TEXT_BYTES] for at in starts}
                before = nodes.total("store_blob_bytes")
                checked(client.bucket("default").multi_put(entries))
                flush(nodes)
                share = (nodes.total("store_blob_bytes") - before) / (len(entries) * TEXT_BYTES)
                result = f"{setting} saves {1 - share:.0%} of {len(entries)} {kind} values"
                yield Figure(result, "more than 0%", 0 < share < 1)


def using(build: Build, setting: str) -> Build:
    return replace(build, variables=(("ANNULET_SERVER_BLOB_COMPRESSION", setting),))


def flush(nodes: Nodes) -> None:
    for address in nodes.addresses.values():
        nodes.cli("node", "compact", address)


def rate_of(nodes: Nodes, options: dict[str, object], *, is_cold: bool) -> float:
    def drop_page_cache(_pid: int) -> None:
        for path in nodes.root.glob("node-*/data/store/*.blob"):
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    report = bench(nodes, ROUND_SECONDS, options, drop_page_cache if is_cold else None)
    if report["errors"] or report["not_found"] or not report["operations"]:
        raise BenchError(f"the load had errors or missing keys: {report}")
    return float(report["ops_per_second"])
