"""Valkey Cluster and etcd, each with a client that adds little to the time of a failover."""

from __future__ import annotations

import base64
import json
from abc import abstractmethod
from contextlib import ExitStack
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from ssl import SSLSocket
from typing import Any

from compare.peers import HOST, Etcd, Peer, Valkey, flags
from compare.processes import BenchError, await_ready, run
from compare.rows import DataSet
from faults.writer import VALUE, PutFailed
from harness import reserve_port

ATTEMPT_SECONDS = 0.1


def encoded(data: str | bytes) -> str:
    """A key or a value for etcd's JSON gateway."""
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


class Failover(Peer):
    """Its client has one connection, and tries the next node after any failure."""

    def __init__(
        self, program: Path, certs: Path, settings: dict[str, object], stack: ExitStack
    ) -> None:
        self.settings = settings
        self.node = 0
        self._connection: SSLSocket | None = None
        self._opened = stack.enter_context(ExitStack())
        super().__init__(DataSet("writer", 0, len(VALUE)), program, None, certs, stack)

    @abstractmethod
    def leader(self) -> int:
        """The node that orders the writer's puts. One of them must have succeeded."""

    @abstractmethod
    def send(self, connection: SSLSocket, key: str) -> None:
        """Puts a key, and raises BenchError if the node refuses."""

    def put(self, key: str) -> None:
        try:
            if not self._connection:
                connecting = self.connect(self.ports[self.node], ATTEMPT_SECONDS)
                self._connection = self._opened.enter_context(connecting)
            self.send(self._connection, key)
        except (OSError, HTTPException, BenchError) as error:
            self._opened.close()
            self._connection, self.node = None, (self.node + 1) % self.nodes
            raise PutFailed(str(error)) from error


class EtcdCluster(Failover, Etcd):
    """The client uses the nodes' JSON gateway, which needs no gRPC package."""

    def commands(self, stack: ExitStack) -> list[list[object]]:
        # The last occurrence of a flag counts.
        more = ["--enable-grpc-gateway=true", *flags(self.settings)]
        return [[*command, *more] for command in super().commands(stack)]

    def is_ready(self) -> bool:
        return all("leader" in self._status(port) for port in self.ports)

    def leader(self) -> int:
        statuses = [self._status(port) for port in self.ports]
        return [status["header"]["member_id"] for status in statuses].index(statuses[0]["leader"])

    def send(self, connection: SSLSocket, key: str) -> None:
        self.post(connection, "kv/put", key=encoded(key), value=encoded(VALUE))

    def _status(self, port: int) -> Any:
        with self.connect(port) as connection:
            return self.post(connection, "maintenance/status")

    def post(self, connection: SSLSocket, path: str, **body: object) -> Any:
        http = HTTPConnection(HOST)
        http.sock = connection
        http.request("POST", f"/v3/{path}", json.dumps(body))
        with http.getresponse() as response:
            text = response.read().decode()
        if response.status != 200:
            raise BenchError(text)
        return json.loads(text)


class ValkeyCluster(Failover, Valkey):
    """The smallest cluster that can fail over: three primaries, with a replica each."""

    nodes = 6

    def __init__(
        self, program: Path, certs: Path, settings: dict[str, object], stack: ExitStack
    ) -> None:
        super().__init__(program, certs, settings, stack)
        tls = {
            "cacert": certs / "ca.pem",
            "cert": certs / "client.pem",
            "key": certs / "client.key",
        }
        create = ["--cluster", "create", *(f"{HOST}:{port}" for port in self.ports)]
        create += ["--cluster-replicas", "1", "--cluster-yes"]
        run([program.with_name("valkey-cli"), "--tls", *flags(dict(tls)), *create])
        await_ready("Valkey Cluster", self._can_fail_over, self.root)

    def commands(self, stack: ExitStack) -> list[list[object]]:
        more = flags({"cluster-enabled": "yes", "tls-cluster": "yes"} | self.settings)
        return [
            [*own, *more, "--cluster-port", reserve_port(stack)] for own in super().commands(stack)
        ]

    def node_options(self, node: int, primary_port: int) -> dict[str, object]:
        options = super().node_options(node, primary_port)
        options.pop("replicaof", None)
        return options

    def is_ready(self) -> bool:
        return all(self.call(port, "PING") == "PONG" for port in self.ports)

    def leader(self) -> int:
        # The other nodes refuse the writer's keys.
        return self.node

    def send(self, connection: SSLSocket, key: str) -> None:
        # The tag keeps all keys on one primary.
        connection.sendall(f"SET {{writer}}{key} {VALUE}\r\n".encode())
        if (reply := connection.recv(1024)) != b"+OK\r\n":
            raise BenchError(reply.decode().strip() or "the connection was closed")

    def _can_fail_over(self) -> bool:
        """Whether the replicas have synchronized, and every node knows them as replicas."""
        links = [self.info(port).get("master_link_status") for port in self.ports]
        views = [self.call(port, "CLUSTER NODES").count("slave") for port in self.ports]
        return {links.count("up"), *views} == {self.nodes // 2}
