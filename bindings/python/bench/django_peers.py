"""The Redis servers with which `django_requests.py` compares."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import redis
from harness import running, wait_for

# The name, and whether the server uses TLS and fsync.
REDIS_SERVERS = [
    ("Redis: 1 server, mTLS, fsync", True, True),
    ("Redis: 1 server, mTLS, memory only", True, False),
    ("Redis: 1 server, no TLS, memory only", False, False),
]


@contextmanager
def redis_server(root: Path, *, tls: bool, fsync: bool) -> Iterator[dict[str, Any]]:
    """Runs one Redis server, and yields its cache settings."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    data, certs = root / f"redis-{port}", root / "certs"
    data.mkdir()
    command = ["redis-server", "--bind", "127.0.0.1", "--dir", str(data), "--save", ""]
    if fsync:
        command += ["--appendonly", "yes", "--appendfsync", "always"]
    if tls:
        command += ["--port", "0", "--tls-port", str(port), "--tls-protocols", "TLSv1.3"]
        command += ["--tls-ca-cert-file", str(certs / "ca.pem")]
        command += ["--tls-cert-file", str(certs / "node-1.pem")]
        command += ["--tls-key-file", str(certs / "node-1.key")]
        files = {"ssl_ca_certs": "ca.pem", "ssl_certfile": "admin.pem", "ssl_keyfile": "admin.key"}
        query = urlencode({name: certs / file for name, file in files.items()})
        url = f"rediss://127.0.0.1:{port}?{query}"
    else:
        command += ["--port", str(port)]
        url = f"redis://127.0.0.1:{port}"

    def is_ready() -> bool:
        with suppress(redis.ConnectionError), redis.Redis.from_url(url) as client:
            return bool(client.ping())
        return False

    with running(command, data / "log"):
        wait_for("Redis", is_ready)
        yield {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}


def software() -> str:
    server = subprocess.check_output(["redis-server", "--version"], text=True).split(" sha=")[0]
    packages = ", ".join(f"{name} {version(name)}" for name in ("django", "redis", "hiredis"))
    return f"{server}; {packages}."
