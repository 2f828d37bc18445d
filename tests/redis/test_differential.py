"""Random command sequences get the same replies as from Valkey, including types and error texts."""

from __future__ import annotations

import pytest

from harness import Cluster
from sequences import FAR_SECONDS, TTL_STEP_SECONDS, Sequences
from servers import SEED, Server, create_bucket, run_gateway
from wire import Reply, connect, without_location

PIPELINES = 50
UNITS_PER_SECOND = {"TTL": 1, "PTTL": 1000, "EXPIRETIME": 1, "PEXPIRETIME": 1000}


def is_same(name: str, ours: Reply, theirs: Reply) -> bool:
    """Only unspecified orders may differ, and times that depend on when a command ran."""
    if name in ("KEYS", "SMEMBERS") and ours[0] == theirs[0] != "-":
        return sorted(ours[1]) == sorted(theirs[1])
    if name == "SSCAN" and ours[0] == theirs[0] == "*":
        return ours[1][0] == theirs[1][0] and is_same("KEYS", ours[1][1], theirs[1][1])
    if name in UNITS_PER_SECOND and ours[0] == theirs[0] == ":":
        low, high = sorted(int(reply[1]) / UNITS_PER_SECOND[name] for reply in (ours, theirs))
        if 0 < low < FAR_SECONDS - 1:
            return high - low < TTL_STEP_SECONDS / 10
    return without_location(ours) == without_location(theirs)


@pytest.mark.parametrize("protocol", ["2", "3"])
@pytest.mark.parametrize("mode", ["strong", "lww", "lww,approximate"])
def test_replies_equal_valkeys(cluster: Cluster, valkey: Server, mode: str, protocol: str) -> None:
    bucket_mode, comma, option = mode.partition(",")
    database = f"--db=0={create_bucket(cluster, bucket_mode)}{comma}{option}"
    sequences = Sequences(f"{SEED} {mode} {protocol}", mode)
    with (
        run_gateway(cluster, database) as gateway,
        connect(gateway) as ours,
        connect(valkey) as theirs,
    ):
        assert ours([["HELLO", protocol]])[0][0] == theirs([["HELLO", protocol]])[0][0]
        for _ in range(PIPELINES):
            commands = [command for _ in range(20) for command in sequences.next()]
            compare(commands, ours(commands), theirs(commands))


def compare(commands: list[list[str]], ours: list[Reply], theirs: list[Reply]) -> None:
    start = 0
    for at, (command, our, their) in enumerate(zip(commands, ours, theirs, strict=True)):
        if command == ["MULTI"]:
            start = at + 1
        if command == ["EXEC"] and our[0] == their[0] == "*" and our[1] and their[1]:
            compare(commands[start:at], our[1], their[1])
        else:
            assert is_same(command[0], our, their), f"seed {SEED}: {command} after {commands[:at]}"
