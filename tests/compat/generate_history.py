"""Writes the fixtures that need releases before 0.7.0: generate_history.py CASE."""

from __future__ import annotations

import os
import sys
import tempfile
from pathlib import Path

import generate_foundings
import stored
from harness import NODES, PURGED, Build, Cluster, execute, lay_out, substitute, wait_for


def upgraded(root: Path) -> Path:
    """Founded with `bootstrap` by 0.1.0, and upgraded through every feature level."""
    first = Build.released("0.1.0")
    lay_out(first, root, partitions=8)
    with Cluster(first, root) as cluster:
        generate_foundings.with_bootstrap(cluster)
        stored.write_samples(cluster)
        for level, version in enumerate(["0.2.0", "0.3.0", "0.4.0", "0.5.0"], 2):
            build = Build.released(version)
            for node in NODES:
                cluster.stop(node)
                cluster.start(node, build=build)
            assert cluster.await_feature_level(build) == level
        assert cluster.cli("cluster", "status")["epoch"] < 256, "the log has a checkpoint"
        cluster.stop(*NODES)
    return stored.checked_in("0.5.0") / "upgraded"


def edited_file(root: Path) -> Path:
    """Held at level 1 by 0.7.0, with a bucket that an edit of the cluster file has added."""
    build = Build.released("0.7.0")
    lay_out(build, root)
    substitute(root / "cluster.toml", r"\A", "feature_level_max = 1\n")
    with Cluster(build, root) as cluster:
        cluster.start(*NODES)
        cluster.cli("put", "before", "the edit", "--level", "all")
        cluster.stop(*NODES)
        substitute(root / "cluster.toml", r"(?m)^epoch = 1$", "epoch = 2")
        bucket = '\n[[bucket]]\nnumber = {}\nname = "{mode}"\nmode = "{mode}"\n'
        with (root / "cluster.toml").open("a") as file:
            file.writelines(bucket.format(n, mode=mode) for n, mode in enumerate(stored.MODES, 9))
        cluster.start(*NODES)
        stored.write_samples(cluster, create=False)
        status = cluster.cli("cluster", "status")
        assert (status["epoch"], status["features"]["level"]) == (2, 1), status
        cluster.stop(*NODES)
    return stored.checked_in("0.7.0") / "edited-file"


def rebalancing(root: Path) -> Path:
    """All nodes of 0.3.0 crash while node 4 leaves `eu`, which waits for node 5 in `us`."""
    build = Build.released("0.3.0")
    lay_out(build, root, nodes=5)
    members = (root / "cluster.toml").read_text().replace('region = ""\n', "").split("[[member]]")
    regions = ["eu"] * 4 + ["us"]
    text = members[0] + "".join(
        f'[[member]]\nregion = "{region}"{member}'
        for region, member in zip(regions, members[1:], strict=True)
    )
    (root / "cluster.toml").write_text(text)
    with Cluster(build, root) as cluster:
        cluster.start(1, 2, 3, 4, 5)
        assert cluster.await_feature_level(build) == 3
        stored.write_samples(cluster)
        cluster.cli("node", "leave", cluster.addresses[4])

        wait_for("the rebalance", lambda: cluster.cli("cluster", "status", code=None)["moves"])
        cluster.kill(5)
        wait_for("blocked moves", lambda: cluster.cli("cluster", "status", code=None)["waits_for"])
        assert cluster.cli("cluster", "status", code=None)["moves"]
        cluster.kill(1, 2, 3, 4)
    return stored.checked_in("0.3.0") / "rebalancing"


def closed_in_future(root: Path) -> Path:
    """0.2.0 has purged expired values while all clocks were 70 years ahead."""
    build = Build.released("0.2.0")
    lay_out(build, root, partitions=8)
    for node in NODES:
        config = root / f"node-{node}/server.toml"
        substitute(config, r"\[limits\]", "[limits]\nhello_ms = 300\nrepair_ms = 200")
    with Cluster(build, root) as cluster:
        cluster.start(*NODES)
        stored.write_samples(cluster)
        for mode in stored.MODES:
            cluster.cli("bucket", "set", mode, "--grace", "10s")
            level = [] if mode == "strong" else ["--level", "all"]
            for n in range(20):
                cluster.cli("put", f"key-{n}", "old", "--bucket", mode, "--ttl", "12h", *level)
        cluster.stop(*NODES)
    execute(["rm", "-r", str(root / "certs")])
    ahead = ["datefudge", "70 years", sys.executable, __file__, "purge", str(root)]
    execute(ahead, dict(os.environ), timeout=600)
    execute(["rm", "-r", str(root / "certs")])
    stored.accept_copies(root)
    with Cluster(build, root) as cluster:
        cluster.start(*NODES)
        for mode in ["lww", "siblings"]:
            cluster.cli("put", "key-0", "refused", "--bucket", mode, code=3)
        cluster.stop(*NODES)
    return stored.checked_in("0.2.0") / "closed-in-future"


def purge(root: Path) -> None:
    stored.accept_copies(root)
    with Cluster(Build.released("0.2.0"), root) as cluster:
        cluster.start(*NODES)
        wait_for("the purge", lambda: min(cluster.metric(n, PURGED) for n in NODES) >= 60)
        cluster.stop(*NODES)


def backup(root: Path) -> None:
    with stored.one_node(Build.released("0.5.0"), root) as cluster:
        stored.write_samples(cluster)
        cluster.cli("backup", stored.checked_in("0.5.0") / "backups/full")


if __name__ == "__main__":
    if sys.argv[1] == "purge":
        sys.exit(purge(Path(sys.argv[2])))
    with tempfile.TemporaryDirectory() as temporary:
        if fixture := globals()[sys.argv[1]](Path(temporary) / "cluster"):
            fixture.mkdir()
            stored.pack(Path(temporary) / "cluster", fixture)
