"""The clusters of a stored-data fixture that were not founded from an unedited cluster file.

Each keeps the file `cluster.toml`, from which the harness learns its nodes.
"""

from __future__ import annotations

import json
from pathlib import Path

import stored
from harness import NODES, Build, Cluster, lay_out, substitute, wait_for


def generate(build: Build, work: Path, fixture: Path) -> None:
    """Writes a cluster that was founded with `peers`, and one with `bootstrap` and `join`."""
    for found in (with_peers, with_bootstrap):
        name = found.__name__.removeprefix("with_")
        lay_out(build, work / name, partitions=8)
        with Cluster(build, work / name) as cluster:
            found(cluster)
            stored.write_samples(cluster)
            cluster.stop(*NODES)
        (fixture / name).mkdir(parents=True)
        stored.pack(work / name, fixture / name)


def with_peers(cluster: Cluster) -> None:
    for node in NODES:
        set_source(cluster, node, f"peers = {json.dumps([*cluster.addresses.values()])}")
        cluster.launch(node, cluster.build)
    cluster.cli("cluster", "found")
    for node in NODES:
        cluster.await_ready(node)


def with_bootstrap(cluster: Cluster) -> None:
    for node in NODES:
        join = f'join = ["{cluster.addresses[1]}"]'
        set_source(cluster, node, "bootstrap = true" if node == 1 else join)
        cluster.start(node)

    def is_balanced() -> bool:
        status = cluster.cli("cluster", "status")
        return not status["moves"] and all(one["share"] > 0.3 for one in status["members"])

    wait_for("the rebalance", is_balanced)


def set_source(cluster: Cluster, node: int, line: str) -> None:
    substitute(cluster.config(node), r"(?m)^cluster = .*$", line)
