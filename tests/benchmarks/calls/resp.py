"""The nearest Valkey command of each call, sent to Valkey or to the gateway."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import redis

from calls.timing import Call, count
from compare.peers import HOST

# Keys that one SCAN examines.
SCAN_COUNT = 1_000
UNLOCK = "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) end"


class Connection:
    """One connection of redis-py, without the pool and the callbacks that slow its client down."""

    def __init__(self, port: int, database: int, certs: Path) -> None:
        files = {"ca_certs": "ca.pem", "certfile": "client.pem", "keyfile": "client.key"}
        tls = {f"ssl_{option}": str(certs / name) for option, name in files.items()}
        self._connection = redis.SSLConnection(
            host=HOST, port=port, db=database, socket_timeout=None, protocol=2, **tls
        )
        self._connection.connect()

    def send(self, *words: object) -> Any:
        self._connection.send_command(*words, check_health=False)
        return self._connection.read_response()

    def set_many(self, keys: list[str], value: bytes) -> int:
        words: list[object] = [value] * (2 * len(keys))
        words[::2] = keys
        return len(keys) * count(self.send("MSET", *words))

    def scan(self, pattern: str, then: str | None = None) -> int:
        """Sends each page of keys to the command `then`, and counts the results."""
        cursor, found = b"0", 0
        while True:
            cursor, keys = self.send("SCAN", cursor, "MATCH", pattern, "COUNT", SCAN_COUNT)
            found += count(self.send(then, *keys) if then and keys else keys)
            if cursor == b"0":
                return found

    def update(self, key: str, value: bytes) -> int:
        self._connection.send_packed_command(
            self._connection.pack_commands([("WATCH", key), ("GET", key)])
        )
        for _ in range(2):
            self._connection.read_response()
        self._connection.send_packed_command(
            self._connection.pack_commands([("MULTI",), ("SET", key, value), ("EXEC",)])
        )
        return count([self._connection.read_response() for _ in range(3)][-1])

    def lock(self, key: str) -> int:
        self.send("SET", key, "holder", "NX", "PX", 60_000)
        return count(self.send("EVAL", UNLOCK, 1, key, "holder"))


COMMANDS: dict[str, tuple[str, Call]] = {
    "get": ("GET", lambda c, keys, _, __: count(c.send("GET", keys[0]))),
    "exists": ("EXISTS", lambda c, keys, _, __: count(c.send("EXISTS", keys[0]))),
    "multi_get": ("MGET", lambda c, keys, _, __: count(c.send("MGET", *keys))),
    "scan": ("SCAN", lambda c, *_: int(c.scan("*"))),
    "scan_entries": ("SCAN, MGET", lambda c, *_: int(c.scan("*", "MGET"))),
    "scan_group": ("HGETALL", lambda c, _, prefix, __: len(c.send("HGETALL", prefix)) // 2),
    "put": ("SET", lambda c, keys, _, value: count(c.send("SET", keys[0], value))),
    "multi_put": ("MSET", lambda c, keys, _, value: int(c.set_many(keys, value))),
    "delete": ("DEL", lambda c, keys, _, __: count(c.send("DEL", keys[0]))),
    "multi_delete": ("DEL", lambda c, keys, _, __: count(c.send("DEL", *keys))),
    "delete_prefix": ("SCAN, DEL", lambda c, _, prefix, __: int(c.scan(f"{prefix}*", "DEL"))),
    "touch": ("EXPIRE", lambda c, keys, _, __: count(c.send("EXPIRE", keys[0], 3600))),
    "put_if_absent": ("SET NX", lambda c, keys, _, v: count(c.send("SET", keys[0], v, "NX"))),
    "update": ("WATCH, MULTI", lambda c, keys, _, value: int(c.update(keys[0], value))),
    "increment": ("INCR", lambda c, keys, _, __: count(c.send("INCR", keys[0]))),
    "lock": ("SET NX, EVAL", lambda c, keys, _, __: int(c.lock(keys[0]))),
}
# The calls that the gateway's Redis protocol has. Its hashes are not key groups.
GATEWAY_CALLS = {
    name: call
    for name, (_, call) in COMMANDS.items()
    if name not in ("scan_group", "delete_prefix")
}
COMMANDS |= dict.fromkeys(("session_get", "cached_get", "get_or_compute"), COMMANDS["get"])
