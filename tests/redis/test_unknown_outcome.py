"""An unknown outcome must not close the connection, or clients would repeat the command."""

from __future__ import annotations

import signal
from collections import Counter
from contextlib import ExitStack
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness import Cluster
from load import await_increase, repeating
from servers import create_bucket, outcome_of, run_gateway

CLIENTS = 16
OUTAGES_MAX = 10


class Incrementer:
    """The only writer of one counter."""

    def __init__(self, client: redis.Redis, command: list[str]) -> None:
        self.outcomes: Counter[str] = Counter(ok=0, unknown=0, not_applied=0)
        self._client: Any = client
        self._command = command
        self._connection = client.client_id()

    @property
    def errors(self) -> int:
        return self.outcomes["unknown"] + self.outcomes["not_applied"]

    def step(self) -> None:
        try:
            count = self._client.execute_command(*self._command, f"counter-{self._connection}")
        except redis.ResponseError as error:
            assert self._client.client_id() == self._connection, "the client has reconnected"
            self.outcomes[outcome_of(error)] += 1
        else:
            self.outcomes["ok"] += 1
            assert 0 <= count - self.outcomes["ok"] <= self.outcomes["unknown"]


@pytest.mark.parametrize("command", [["INCR"], ["EVAL", "return redis.call('incr', KEYS[1])", "1"]])
def test_an_unknown_outcome_is_an_error_reply_on_an_open_connection(
    own_cluster: Cluster, command: list[str]
) -> None:
    database = f"--db=0={create_bucket(own_cluster)}"
    with run_gateway(own_cluster, database, timeout="2s") as gateway, ExitStack() as stack:
        # Like redis-py by default, these clients repeat a command if the connection closes.
        writers = [
            Incrementer(stack.enter_context(gateway.client(retry=Retry(NoBackoff(), 3))), command)
            for _ in range(CLIENTS)
        ]
        stack.enter_context(repeating(writer.step for writer in writers))
        await_increase("increments", lambda: [one.outcomes["ok"] for one in writers])
        # An outcome is unknown only if the outage starts during the last phase of a write.
        for _ in range(OUTAGES_MAX):
            own_cluster.send_signal(signal.SIGSTOP, 2, 3)
            await_increase("errors", lambda: [one.errors for one in writers])
            own_cluster.send_signal(signal.SIGCONT, 2, 3)
            await_increase("increments", lambda: [one.outcomes["ok"] for one in writers], by=5)
            if unknown := sum(one.outcomes["unknown"] for one in writers):
                break
        print(f"{unknown} outcomes were unknown")
        assert unknown
