"""The previous release and the current build work together."""

from __future__ import annotations

import json
import signal
import sys
import time
from contextlib import ExitStack

import pytest

import names
import stored
from clocks import ClockCluster, compile_shim
from harness import (
    COMPAT,
    NODES,
    PATIENCE,
    PURGED,
    RELEASES,
    Cluster,
    execute,
    lay_out,
    running,
    substitute,
    wait_for,
)
from workload import MODES, value_of

pytestmark = pytest.mark.long


@pytest.fixture(params=["old-client-new-servers", "new-client-old-servers"])
def pair(request, current, released):
    """The client's build and the servers' build."""
    return (released, current) if request.param.startswith("old") else (current, released)


def test_python_client(pair, tmp_path):
    client, server = pair
    lay_out(server, tmp_path / "cluster")
    with Cluster(server, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        client.script("workload.py", "exercise", cluster.profile)
        # The other version reads what the workload left.
        got = server.run("get", "batch-1", "--bucket", "lww", profile=cluster.profile)
        assert got.stdout.encode() == value_of("batch-1")


def test_every_cli_command(pair, tmp_path):
    client, server = pair
    # The tour itself checks the exit code and the effect of each command.
    found = names.tour(client, server, tmp_path)["json"]
    assert found
    assert found <= names.listed("json")


def test_the_status_has_the_clock_skew_of_a_node_of_either_version(pair, current, tmp_path):
    _, server = pair
    lay_out(server, tmp_path / "cluster", partitions=8)
    with ClockCluster(server, tmp_path / "cluster", compile_shim(tmp_path)) as cluster:
        cluster.start(*NODES)
        cluster.await_agreement()
        cluster.skew(3, 5)
        for flag in ("--all", "--summary"):
            check = ["cluster", "status", "--check", flag]
            done = current.run(*check, profile=cluster.profile, code=1)
            assert f"{cluster.addresses[3]}: clock skew" in done.stdout


def test_a_node_is_replaced_by_one_of_the_other_version(pair, current, tmp_path):
    joiner, server = pair
    entries = {f"key-{n}": value_of(f"key-{n}") for n in range(100)}
    lay_out(server, tmp_path / "cluster", partitions=8)
    if server == current:
        # Otherwise the cluster raises its feature level, and the older node cannot join.
        level = RELEASES[joiner.version].feature_level
        substitute(tmp_path / "cluster/cluster.toml", r"\A", f"feature_level_max = {level}\n")
    with Cluster(server, tmp_path / "cluster") as cluster:
        cluster.start(*NODES)
        with stored.connect(cluster.profile) as client:
            for key, value in entries.items():
                client.bucket("default").put(key, value, level="all")
        cluster.configure_joiner(4)
        cluster.start(4, build=joiner)
        third, fourth = cluster.addresses[3], cluster.addresses[4]
        joiner.run("node", "join", fourth, profile=cluster.profile)
        joiner.run("node", "replace", "--wait", third, fourth, profile=cluster.profile)
        # Three nodes remain, so the new one must now be a replica of every key.
        cluster.kill(*NODES)
        substitute(cluster.profile, r"(?m)^seeds = .*$", f'seeds = ["{fourth}"]')
        with stored.connect(cluster.profile) as client:
            found = client.bucket("default").multi_get(entries, level="one")
        assert [entry.value for entry in found] == list(entries.values())


class Load:
    """Each build runs a Python writer, and an `annulet check` on keys that both share."""

    def __init__(self, builds, cluster, work, stack):
        self.logs = [work / f"writer-{name}" for name in builds]
        self.histories = [work / f"history-{name}.jsonl" for name in builds]
        self.writers, self.checkers = [], []
        # The time spans during which the cluster was in each state of the upgrade.
        self.spans = []
        for (name, build), log, history in zip(
            builds.items(), self.logs, self.histories, strict=True
        ):
            env = build.env(cluster.profile)
            check = build.command(
                *["check", "--bucket", "strong", "--name", "upgrade", "--history", history],
                *["--clients", 2, "--seconds", 1000, "--operations", 200_000],
            )
            write = [
                sys.executable,
                str(COMPAT / "workload.py"),
                "write",
                str(cluster.profile),
                name,
            ]
            self.checkers.append(stack.enter_context(running(check, work / f"check-{name}", env)))
            self.writers.append(stack.enter_context(running(write, log, env)))

    def acknowledged(self, log):
        # The last piece is empty or an unfinished line.
        return log.with_suffix(".out").read_text().split("\n")[:-1]

    def advance(self):
        """Holds the cluster's state for two seconds and at least 100 writes of each build."""
        start = time.clock_gettime_ns(time.CLOCK_MONOTONIC)
        goals = {log: len(self.acknowledged(log)) + 100 for log in self.logs}

        def end():
            assert all(process.poll() is None for process in self.writers + self.checkers)
            now = time.clock_gettime_ns(time.CLOCK_MONOTONIC)
            reached = all(len(self.acknowledged(log)) >= goal for log, goal in goals.items())
            return reached and now > start + 2e9 and now

        self.spans.append((start, wait_for("the writers to make progress", end)))

    def finish(self):
        """Stops the load, and returns the last state of every key that was written."""
        for process in self.checkers:
            process.send_signal(signal.SIGINT)
        for process in self.writers:
            process.kill()
        for process in self.checkers + self.writers:
            process.wait(PATIENCE)
        lines = [json.loads(line) for log in self.logs for line in self.acknowledged(log)]
        return {(mode, key): state for mode, key, state in lines}


def lost_writes(cluster, states):
    lost = []
    with stored.connect(cluster.profile) as client:
        for mode in MODES:
            keys = [key for (m, key), state in states.items() if m == mode and state != "unknown"]
            assert {states[mode, key] for key in keys} == {"present", "absent"}
            for key, entry in zip(keys, client.bucket(mode).multi_get(keys), strict=True):
                assert not isinstance(entry, Exception), entry
                wanted = value_of(key) if states[mode, key] == "present" else None
                if (entry.value if entry else None) != wanted:
                    lost.append((mode, key, states[mode, key]))
    return lost


def lay_out_regions(build, root, regions):
    """Three nodes in each region. The profile is in the first."""
    lay_out(build, root, nodes=3 * len(regions), partitions=16)
    members = (root / "cluster.toml").read_text().split("[[member]]\n")
    for at, region in enumerate(regions * 3, 1):
        members[at] = f'region = "{region}"\n{members[at]}'
    (root / "cluster.toml").write_text("[[member]]\n".join(members))
    substitute(root / "profile.toml", r"\A", f'region = "{regions[0]}"\n')


def await_safe_to_stop(cluster, build, node):
    def is_safe():
        ask = ["node", "safe-to-stop", cluster.addresses[node]]
        answer = build.run(*ask, profile=cluster.profile, code=None)
        # A failure then shows the reasons.
        print(time.strftime("%X"), answer.stdout, answer.stderr)
        return not answer.returncode

    wait_for(f"node {node} to be safe to stop", is_safe)


def move_a_bucket(cluster, current, released, load):
    """A released client keeps using a bucket while it moves."""

    def old(*words):
        return released.run(*words, "--bucket", "after-1", profile=cluster.profile)

    def move(*options):
        # Nine nodes under load take minutes on two slow cores.
        command = current.command("bucket", "move", "after-1", *options)
        execute(command, current.env(cluster.profile), timeout=600)

    old("put", "k", "before")
    # The move cannot end while a member is down.
    last = max(cluster.addresses)
    cluster.stop(last)
    move("--replicas=2", "--no-wait")
    load.advance()
    assert old("get", "k").stdout == "before"
    old("put", "k", "during")
    cluster.start(last, build=current)
    move()
    assert old("get", "k", "--level", "all").stdout == "during"
    load.advance()


@pytest.mark.parametrize("regions", [[], ["eu", "us", "ap"]], ids=["one-region", "three-regions"])
def test_rolling_upgrade_under_load(current, released, tmp_path, regions):
    if regions:
        lay_out_regions(released, tmp_path / "cluster", regions)
    else:
        lay_out(released, tmp_path / "cluster")
    with Cluster(released, tmp_path / "cluster") as cluster, ExitStack() as stack:
        nodes = list(cluster.addresses)
        cluster.start(*nodes)
        for mode in MODES:
            cluster.cli("bucket", "create", mode, "--mode", mode)
            # Nodes of both versions then purge during the upgrade.
            cluster.cli("bucket", "set", mode, "--grace", "10s")
            if regions and mode != "strong":
                cluster.cli("bucket", "set", mode, "--read=local_quorum", "--write=local_quorum")
        load = Load({"old": released, "new": current}, cluster, tmp_path, stack)
        load.advance()
        for node in nodes:
            await_safe_to_stop(cluster, released, node)
            cluster.stop(node)
            load.advance()
            cluster.start(node, build=current)
            # Nodes of both versions must agree on a change of the metadata.
            cluster.cli("bucket", "create", f"after-{node}", "--mode", "lww")
            load.advance()
            if node == 1:
                wait_for("a purge", lambda: all(cluster.metric(n, PURGED) for n in NODES))
        assert cluster.await_feature_level(current) >= RELEASES[released.version].feature_level
        load.advance()
        move_a_bucket(cluster, current, released, load)
        states = load.finish()
        wait_for("hinted handoff", lambda: cluster.hints() == 0)
        assert lost_writes(cluster, states) == []
        if regions:
            assert any(cluster.metric(node, "annulet_forwarded_total") for node in nodes)
            # Whichever way a write took, the last region gets it too.
            substitute(cluster.profile, r"\Aregion = .*", f'region = "{regions[-1]}"')
            wait_for("the last region", lambda: not lost_writes(cluster, states))

    for history in load.histories:
        operations = [json.loads(line) for line in history.read_text().splitlines()]
        done = [op["start_ns"] for op in operations if op["outcome"] == "ok"]
        for start, end in load.spans:
            assert any(start <= at <= end for at in done), f"{history.name} misses a step"
    verdict = json.loads(current.run("--json", "check", "--of", *load.histories).stdout)
    assert verdict["linearizable"]
    assert verdict["versions_rise"]


def test_nodes_are_upgraded_during_a_decommission(current, released, tmp_path):
    """The leaving node drains to nodes of both versions."""
    lay_out(released, tmp_path / "cluster", nodes=4, partitions=16)
    with Cluster(released, tmp_path / "cluster") as cluster, ExitStack() as stack:
        cluster.start(1, 2, 3, 4)
        for mode in MODES:
            cluster.cli("bucket", "create", mode, "--mode", mode)
        load = Load({"old": released, "new": current}, cluster, tmp_path, stack)
        load.advance()

        def members():
            return len(cluster.cli("cluster", "status", code=None)["members"])

        # The moves that need this node wait for it.
        cluster.stop(3)
        cluster.cli("node", "leave", cluster.addresses[4], "--yes")
        load.advance()
        assert members() == 4
        cluster.stop(4)
        cluster.start(3, 4, build=current)
        load.advance()
        wait_for("the end of the drain", lambda: members() == 3)
        cluster.kill(4)
        load.advance()
        assert lost_writes(cluster, load.finish()) == []
    verdict = json.loads(current.run("--json", "check", "--of", *load.histories).stdout)
    assert verdict["linearizable"]
