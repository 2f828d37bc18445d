"""The archive and the manifest of a stored cluster, shared by the generator and the tests."""

from __future__ import annotations

import base64
import hashlib
import io
import socket
import tarfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from annulet import sync

from harness import (
    COMPAT,
    GATEWAY_ENV,
    PATIENCE,
    RELEASES,
    ROOT,
    TOKEN,
    Build,
    Cluster,
    await_output,
    lay_out,
    running,
    substitute,
)

ARCHIVE = "cluster.tar.xz"
MANIFEST = "manifest.json"
# A cluster reaches this feature level whatever its `feature_level_max`.
MINIMUM_LEVEL = 5
# Configuration, data directories and client files. Certificates and logs are left out.
PACKED = ["*.toml", "node-*/server.toml", "node-*/data/**/*", "client/**/*"]
POLICY = ["mode", "replicas", "durability", "read_level", "write_level", "ttl", "merge"]
MODES: Final = ("lww", "siblings", "strong")
# The contents of each mode's bucket in the fixtures that have no manifest.
SAMPLES = {f"sample-{n}": f"value {n} " * (1 if n % 8 else 1000) for n in range(24)}
# The keys of encrypted backups.
IDENTITY = ROOT / "cli/tests/backups/format-2/identity.txt"
RECIPIENT = "age1tmy42ptgtyllryc2u4v4ng26dtm0dkv8lcnstn0atmrxz2uw9d3q9p4f8d"


def checked_in(version: str) -> Path:
    return COMPAT / "data" / RELEASES[version].commit


def pack(root: Path, fixture: Path) -> None:
    paths = sorted(path for pattern in PACKED for path in root.glob(pattern) if path.is_file())
    with tarfile.open(fixture / ARCHIVE, "w:xz") as archive:
        for path in paths:
            if not path.name.startswith("LOG"):
                content = path.read_bytes()
                member = tarfile.TarInfo(path.relative_to(root).as_posix())
                member.size = len(content)
                archive.addfile(member, io.BytesIO(content))


def unpack(fixture: Path, root: Path) -> None:
    with tarfile.open(fixture / ARCHIVE) as archive:
        for member in archive:
            content = archive.extractfile(member)
            assert content is not None, member.name
            (root / member.name).parent.mkdir(parents=True, exist_ok=True)
            (root / member.name).write_bytes(content.read())
    accept_copies(root)


def accept_copies(root: Path) -> None:
    """The documented step for restoring all nodes from copies made while they were stopped."""
    for identity in root.glob("node-*/data/identity.toml"):
        substitute(identity, r"(?m)^born_ms = .*\n", "")


@contextmanager
def one_node(build: Build, root: Path) -> Iterator[Cluster]:
    lay_out(build, root, nodes=1, partitions=8)
    with Cluster(build, root) as cluster:
        cluster.start(1)
        yield cluster


def write_samples(cluster: Cluster) -> None:
    for mode in MODES:
        cluster.cli("bucket", "create", mode, "--mode", mode)
        level = [] if mode == "strong" else ["--level", "all"]
        for key, value in SAMPLES.items():
            cluster.cli("put", key, value, "--bucket", mode, *level)


def connect(profile: Path) -> sync.Client:
    return sync.connect(profile=profile, timeout=PATIENCE)


def large(seed: str, size: int) -> bytes:
    """A value that compresses well although all of its 1 KiB blocks differ."""
    blocks = (f"{seed} {n} ".encode().ljust(1024, b"\xfe") for n in range(size // 1024))
    return b"".join(blocks)


def show(value: bytes) -> str:
    """Short values as text with one character per byte, long ones as a length and a digest."""
    if len(value) <= 48:
        return value.decode("latin-1")
    return f"{len(value)} bytes, sha256 {hashlib.sha256(value).hexdigest()}"


def key_of(entry: dict[str, Any]) -> str:
    """The key of an entry in the CLI's JSON output, in the manifest's notation."""
    key: bytes = entry["key"].encode() if entry["key"] else base64.b64decode(entry["key_base64"])
    return key.decode("latin-1")


def describe(entry: sync.Entry | sync.ScanEntry) -> dict[str, Any]:
    # Of unmerged siblings, only the entry's pickled fields show the one that was written last.
    fields: Any = entry.__reduce__()[1]
    value = fields[isinstance(entry, sync.ScanEntry)]
    return {
        "value": show(value),
        "siblings": sorted(map(show, entry.siblings or [value])),
        "version": entry.version,
        "expires_at": entry.expires_at,
    }


def read(bucket: sync.Bucket, keys: Iterable[str], level: str | None = None) -> dict[str, Any]:
    """Reads keys in the manifest's notation. An absent key maps to None."""
    entries = {key: bucket.get(key.encode("latin-1"), level=level) for key in keys}
    return {key: describe(entry) if entry else None for key, entry in entries.items()}


def content(bucket: sync.Bucket) -> dict[str, Any]:
    """The values and the expiry of every key, which a restore must keep."""
    records = {entry.key.decode("latin-1"): describe(entry) for entry in bucket.scan_entries()}
    return {key: [record["siblings"], record["expires_at"]] for key, record in records.items()}


def policies(client: sync.Client) -> dict[str, Any]:
    return {b.name: {field: getattr(b, field) for field in POLICY} for b in client.buckets()}


def settings(cluster: Cluster) -> dict[str, Any]:
    """The settings that feature level 2 added to the metadata log."""
    auto_remove = cluster.cli("cluster", "status")["auto_remove"] or {}
    revoked = cluster.cli("cert", "revoked")
    return {
        "grace_ms": {b["name"]: b["grace_ms"] for b in cluster.cli("bucket", "list")["buckets"]},
        "auto_remove_after_ms": auto_remove.get("after_ms"),
        "maintenance": auto_remove.get("maintenance"),
        "revoked": revoked and revoked["serial"],
    }


def size_limits(cluster: Cluster) -> dict[str, Any]:
    """The settings that feature level 3 added."""
    buckets = cluster.cli("bucket", "list")["buckets"]
    return {b["name"]: [b["max_bytes"], b["evict"]] for b in buckets if b["max_bytes"]}


@contextmanager
def redis(cluster: Cluster, bucket: str) -> Iterator[Callable[[str], int | str]]:
    """Yields a function that sends a command to a gateway, and returns its integer or text."""
    flags = ["--redis", "127.0.0.1:0", "--db", f"0={bucket}", "--timeout", f"{PATIENCE}s"]
    command, log = cluster.build.command("--json", "gateway", *flags), cluster.root / "gateway"
    with running(command, log, cluster.build.env(cluster.profile) | GATEWAY_ENV) as process:
        port = await_output(process, log, "redis_url")[0]["redis_url"].rpartition(":")[2]
        connection = socket.create_connection(("127.0.0.1", int(port)), PATIENCE)
        with connection, connection.makefile() as replies:

            def call(line: str) -> int | str:
                connection.sendall(f"{line}\r\n".encode())
                reply = replies.readline().strip()
                if reply.startswith("$") and reply != "$-1":
                    return replies.readline().strip()
                return int(reply[1:]) if reply.startswith(":") else reply

            assert call(f"AUTH {TOKEN}") == "+OK"
            yield call
