"""Single-key commands on a strong bucket are linearizable across gateways."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

from harness import Cluster
from history import Operation, Recorder, merge, violation
from load import await_increase, repeating
from servers import Server, create_bucket, run_gateway


@contextmanager
def recording(*servers: Server) -> Iterator[list[Recorder]]:
    """Runs three clients per server."""
    with ExitStack() as stack:
        recorders = [
            Recorder(process, stack.enter_context(server.client(decode_responses=True)))
            for process, server in enumerate(servers * 3)
        ]
        with repeating(recorder.step for recorder in recorders):
            yield recorders


def record_alone(client: redis.Redis) -> list[Operation]:
    recorder = Recorder(0, client)
    for _ in range(1000):
        recorder.step()
    return merge([recorder])


def await_commands(recorders: list[Recorder]) -> None:
    await_increase("successful commands", lambda: [one.successes for one in recorders], by=60)


def test_a_history_through_two_gateways_is_linearizable_while_nodes_are_killed(
    own_cluster: Cluster, tmp_path: Path
) -> None:
    database = f"--db=0={create_bucket(own_cluster)}"
    with (
        run_gateway(own_cluster, database) as first,
        run_gateway(own_cluster, database) as second,
        recording(first, second) as recorders,
    ):
        await_commands(recorders)
        for node in (1, 2):
            own_cluster.kill(node)
            await_commands(recorders)
            own_cluster.start(node)
            await_commands(recorders)
    assert violation(merge(recorders), tmp_path / "history.jsonl") is None


def test_a_transaction_fails_if_the_value_that_it_read_was_deleted(server: Server) -> None:
    """The key is absent at both `WATCH` and `EXEC`, which random histories produce only rarely."""
    with server.client() as other, other.pipeline() as pipeline:
        pipeline.watch("balance")
        other.set("balance", 100)
        assert pipeline.get("balance") == b"100"
        assert other.getdel("balance") == b"100"
        pipeline.multi()
        pipeline.set("balance", 101)
        with pytest.raises(redis.WatchError):
            pipeline.execute()


def test_the_checker_accepts_valkey(valkey: Server, tmp_path: Path) -> None:
    with recording(valkey, valkey) as recorders:
        await_commands(recorders)
    assert violation(merge(recorders), tmp_path / "history.jsonl") is None


def test_the_checker_accepts_unknown_outcomes(
    valkey: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with valkey.client(decode_responses=True) as client:
        send: Any = client.execute_command
        chance = random.Random(0)

        def lossy(*arguments: object, **options: object) -> object:
            if chance.random() < 0.02:
                raise redis.ResponseError("UNKNOWN the request was lost")
            reply = send(*arguments, **options)
            if chance.random() < 0.02:
                raise redis.ResponseError("UNKNOWN the reply was lost")
            return reply

        monkeypatch.setattr(client, "execute_command", lossy)
        history = record_alone(client)
    assert any(operation["outcome"] == "unknown" for operation in history)
    assert violation(history, tmp_path / "history.jsonl") is None


@pytest.mark.parametrize("fault", ["stale read", "lost write", "repeated increment"])
def test_the_checker_rejects_a_faulty_server(
    valkey: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    with valkey.client(decode_responses=True) as client:
        send: Any = client.execute_command
        cache: dict[str, object] = {}

        def faulty(name: str, key: str, *arguments: object, **options: object) -> object:
            if (fault, name, len(arguments)) == ("lost write", "SET", 1):
                return True
            if (fault, name) == ("repeated increment", "INCRBY"):
                send(name, key, *arguments, **options)
            reply = send(name, key, *arguments, **options)
            return cache.setdefault(key, reply) if (fault, name) == ("stale read", "GET") else reply

        monkeypatch.setattr(client, "execute_command", faulty)
        history = record_alone(client)
    found = violation(history, tmp_path / "history.jsonl")
    assert found and not found.startswith("not decided")
