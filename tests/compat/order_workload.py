"""Races on keys of the bucket `default`. Each command prints its result as JSON.

Usage: order_workload.py late PROFILE READER_PROFILE put|delete ADDRESS...
       order_workload.py hot PROFILE
       order_workload.py follow PROFILE put|delete
"""

from __future__ import annotations

import asyncio
import json
import sys
from contextlib import AsyncExitStack, suppress
from functools import partial

import annulet
from annulet import sync

TIMEOUT = 30


async def copy(
    source: asyncio.StreamReader, sink: asyncio.StreamWriter, gate: asyncio.Event | None = None
) -> None:
    with suppress(OSError):
        while data := await source.read(1 << 16):
            if gate:
                await gate.wait()
            sink.write(data)
    sink.close()


async def relay(
    address: str, gate: asyncio.Event, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Passes requests on while the gate is open, and replies always."""
    host, port = address.split(":")
    node_reader, node_writer = await asyncio.open_connection(host, int(port))
    with suppress(asyncio.CancelledError):
        await asyncio.gather(copy(reader, node_writer, gate), copy(node_reader, writer))


async def late(profile: str, reader_profile: str, reaction: str, *held: str) -> list[str | None]:
    """Holds puts back from these nodes, until another client has read and replaced them.

    Returns the final value of each key that a reader has seen.
    """
    gate = asyncio.Event()
    gate.set()
    async with AsyncExitStack() as stack:

        async def connect(path: str, relays: dict[str, str] | None = None) -> annulet.Bucket:
            connecting = annulet.connect(profile=path, timeout=TIMEOUT, address_map=relays)
            return (await stack.enter_async_context(connecting)).bucket("default")

        relays = {}
        for address in held:
            server = await asyncio.start_server(partial(relay, address, gate), "127.0.0.1", 0)
            stack.callback(server.close)
            relays[address] = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        slow, other = await connect(profile, relays), await connect(profile)
        # Each reader asks only two of the replicas.
        readers = [await connect(reader_profile) for _ in range(6)]
        finals = []
        for key in (f"key-{number}" for number in range(40)):
            await slow.put("connections", key)
            gate.clear()
            putting = asyncio.ensure_future(slow.put(key, "first"))
            is_seen = False
            for reader in 2 * readers:
                is_seen = is_seen or await reader.get(key) is not None
            if is_seen:
                await (other.put(key, "second") if reaction == "put" else other.delete(key))
            gate.set()
            await putting
            if is_seen:
                entry = await other.get(key)
                finals.append(entry.text() if entry else None)
        return finals


async def hot(profile: str) -> int:
    """Has 64 callers in 16 clients use one key. Returns the number of their calls."""

    async def call(bucket: annulet.Bucket) -> int:
        for _ in range(20):
            await bucket.put("hot", "single")
            await bucket.get("hot")
            await bucket.multi_put({"hot": "batched", "warm": "batched"})
            await bucket.multi_get(["hot", "warm"])
            await bucket.delete("hot")
        return 100

    async def work() -> int:
        async with annulet.connect(profile=profile, timeout=TIMEOUT) as client:
            return sum(await asyncio.gather(*(call(client.bucket("default")) for _ in range(4))))

    return sum(await asyncio.gather(*(work() for _ in range(16))))


def follow(profile: str, call: str) -> None:
    """Writes each key that arrives on stdin, and then prints it."""
    with sync.connect(profile=profile, timeout=TIMEOUT) as client:
        bucket = client.bucket("default")
        for key in map(str.strip, sys.stdin):
            _ = bucket.put(key, "earlier") if call == "put" else bucket.delete(key)
            print(json.dumps(key), flush=True)


if __name__ == "__main__":
    command, *args = sys.argv[1:]
    if command == "follow":
        follow(*args)
    elif command == "late":
        print(json.dumps(asyncio.run(late(*args))))
    else:
        print(json.dumps(asyncio.run(hot(*args))))
