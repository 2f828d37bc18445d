"""A minimal client that keeps the RESP type of each reply, which real clients discard."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, BinaryIO

from harness import PATIENCE
from servers import HOST, Server

# A type character, with text or a list of replies. Text is Latin-1, so it can hold any bytes.
Reply = tuple[str, Any]
Pipeline = Callable[[Sequence[Sequence[str]]], list[Reply]]


@contextmanager
def connect(server: Server) -> Iterator[Pipeline]:
    """Yields a function that sends commands at once and returns their replies."""
    with (
        socket.create_connection((HOST, server.port), PATIENCE) as connection,
        connection.makefile("rb") as stream,
    ):

        def pipeline(commands: Sequence[Sequence[str]]) -> list[Reply]:
            connection.sendall("".join(map(encode, commands)).encode("latin-1"))
            return [read(stream) for _ in commands]

        yield pipeline


def without_location(reply: Reply) -> Reply:
    """Removes the end of a script's error, which differs between versions of Valkey."""
    return (reply[0], reply[1].partition(" script: ")[0]) if reply[0] == "-" else reply


def encode(command: Sequence[str]) -> str:
    return f"*{len(command)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in command)


def read(stream: BinaryIO) -> Reply:
    line = stream.readline().decode("latin-1")
    assert line.endswith("\r\n"), "the connection was closed"
    kind, text = line[0], line[1:-2]
    if kind not in "$*%~":
        return kind, text
    if text == "-1":
        return kind, None
    if kind == "$":
        return kind, stream.read(int(text) + 2)[:-2].decode("latin-1")
    return kind, [read(stream) for _ in range(int(text) * (2 if kind == "%" else 1))]
