"""Writes a stored-data fixture: generate.py VERSION DESTINATION. See README.md.

The importable `annulet` package must be that of the release.
"""

from __future__ import annotations

import asyncio
import json
import re
import sys
import tempfile
from pathlib import Path
from typing import Any

import annulet
from annulet import sync

import generate_backups
import generate_foundings
import generate_level_2
import generate_level_3
import generate_level_4
import generate_level_5
import generate_level_6
import stored
from harness import NODES, PATIENCE, Build, Cluster, lay_out, wait_for

YEAR_2200 = 7_258_118_400
CENTURY = 100 * 365 * 86_400
BUCKETS: dict[str, dict[str, Any]] = {
    # First, so that the synced writes of the other buckets make its writes durable too.
    "async": {"mode": "lww", "durability": "async", "ttl": CENTURY, "read_level": "one"},
    "lww": {"mode": "lww"},
    "siblings": {"mode": "siblings"},
    "strong": {"mode": "strong"},
    "union": {"mode": "siblings", "merge": "union"},
    "counter": {"mode": "siblings", "merge": "counter"},
    "max": {"mode": "siblings", "merge": "max"},
    "latest": {"mode": "siblings", "merge": "lww"},
}
PLAIN = ["async", "lww", "siblings", "strong"]
# Each phase leaves its data in a different place: see `populate`.
PHASES = ["sst", "wal", "hinted-sst", "hinted-wal"]


class Writer:
    """Writes records, and remembers the values that each key should have."""

    def __init__(self, client: sync.Client, expected: dict[str, dict[str, list[bytes]]]) -> None:
        self.client = client
        self.expected = expected
        self.level: str | None = None

    def _options(self, name: str, key: str, overwrite: bool) -> dict[str, Any]:
        if name == "strong":
            return {}
        seen = self.client.bucket(name).get(key.encode("latin-1"))
        context = seen.context if seen and overwrite else None
        return {"level": self.level, "context": context or None}

    def put(self, name: str, key: str, value: bytes, overwrite: bool = True, **expiry: Any) -> None:
        options = self._options(name, key, overwrite)
        self.client.bucket(name).put(key.encode("latin-1"), value, **options, **expiry)
        kept = [] if overwrite else self.expected[name].get(key, [])
        self.expected[name][key] = [*kept, value]

    def delete(self, name: str, key: str) -> None:
        self.client.bucket(name).delete(key, **self._options(name, key, overwrite=True))
        self.expected[name][key] = []

    def expire(self, name: str, key: str) -> None:
        self.put(name, key, b"expired", ttl=0.02)
        wait_for(f"{key} to expire", lambda: not self.client.bucket(name).exists(key))
        self.expected[name][key] = []

    def write_originals(self) -> None:
        """Values in the oldest SST files, which reappear if a later change to them is lost."""
        for name in PLAIN:
            for phase in PHASES:
                for fate in ["overwritten", "deleted", "expired", "touched"]:
                    self.put(name, f"{phase}/{fate}", b"original")
                self.put(name, f"{phase}/large-deleted", stored.large(phase, 8 << 10))

    def write_phase(self, phase: str) -> None:
        self.level = "quorum" if phase.startswith("hinted") else "all"
        for name in PLAIN:
            self.put(name, f"{phase}/empty", b"")
            self.put(name, f"{phase}/binary\x00\xff", bytes(range(256)))
            self.put(name, f"{phase}/large", stored.large(name + phase, 96 << 10))
            self.put(name, f"{phase}/overwritten", phase.encode())
            self.put(name, f"{phase}/expires", b"in 2200", expires_at=YEAR_2200)
            self.delete(name, f"{phase}/deleted")
            self.delete(name, f"{phase}/large-deleted")
            self.expire(name, f"{phase}/expired")
            if self.level == "all" and name != "siblings":
                level = None if name == "strong" else "all"
                bucket = self.client.bucket(name)
                assert bucket.touch(f"{phase}/touched", expires_at=YEAR_2200, level=level)
        self.put("lww", f"{phase}/huge", stored.large(phase, 1200 << 10))
        concurrent = {
            "siblings": [b"left", b"right", stored.large(phase, 8 << 10)],
            "union": [sync.set_of(["a", "b"]), sync.set_of(["b", "c"])],
            "counter": [sync.counter_add(None, 5), sync.counter_add(None, -2)],
            "max": [b"\x09", b"\x03"],
            "latest": [b"earlier", b"later"],
        }
        for name, values in concurrent.items():
            for value in values:
                self.put(name, f"{phase}/concurrent", value, overwrite=False)


async def interrupted_write(profile: Path) -> tuple[str, str, str | None]:
    """Returns the key, op id and version of a strong write that timed out but was applied."""
    async with await annulet.connect(profile=profile, timeout=PATIENCE) as client:
        bucket = client.bucket("interrupted")
        for attempt in range(100):
            keys = [f"{attempt}/{n}" for n in range(64)]
            puts = (bucket.put(key, b"x", timeout=(n + 1) / 1000) for n, key in enumerate(keys))
            results = await asyncio.gather(*puts, return_exceptions=True)
            for key, result in zip(keys, results, strict=True):
                if isinstance(result, annulet.Error) and result.op_id:
                    outcome, version = await bucket.resolve(key, result.op_id)
                    if outcome == "applied":
                        return key, result.op_id, version
    raise AssertionError("no write timed out after it was accepted")


def populate(cluster: Cluster) -> dict[str, dict[str, list[bytes]]]:
    """Leaves node 3 crashed and behind, and nodes 1 and 2 running with hints for it."""
    expected: dict[str, dict[str, list[bytes]]] = {name: {} for name in BUCKETS}
    for phase in PHASES:
        with stored.connect(cluster.profile) as client:
            writer = Writer(client, expected)
            if phase == "sst":
                writer.level = "all"
                writer.write_originals()
            writer.write_phase(phase)
        if phase == "wal":
            cluster.kill(3)
        elif phase.endswith("sst"):
            nodes = NODES if phase == "sst" else (1, 2)
            cluster.stop(*nodes)
            cluster.start(*nodes)
    return expected


def client_artifacts(cluster: Cluster) -> dict[str, Any]:
    """Makes the tokens and files that applications keep. Node 3 must be down."""
    files = cluster.root / "client"
    files.mkdir()
    for name in ["lww", "siblings", "strong"]:
        for suffix in ["jsonl", "csv"]:
            cluster.cli("export", files / f"{name}.{suffix}", "--bucket", name)
    cluster.cli("put", "cli", "new", "--bucket", "session", "--session", files / "session")
    with stored.connect(cluster.profile) as client:
        session = client.session()
        session.bucket("session").put("token", b"new")
        seen = client.bucket("siblings").get("sst/concurrent")
        assert seen is not None
        token = session.to_bytes()
    scan = cluster.build.run(
        "--json", "scan", "--bucket", "lww", "--keys", "--limit", 10, profile=cluster.profile
    )
    pages = [json.loads(line) for line in scan.stdout.splitlines()]
    got = cluster.cli("get", "wal/concurrent", "--bucket", "siblings", code=None)
    return {
        "session": token.hex(),
        "context": seen.context.hex(),
        "cli_context": got["context"],
        "cursor": pages[-1]["cursor"],
        "before_cursor": [stored.key_of(entry) for page in pages for entry in page["entries"]],
    }


def generate(cluster: Cluster) -> dict[str, Any]:
    cluster.start(*NODES)
    with stored.connect(cluster.profile) as client:
        for name, options in BUCKETS.items():
            client.create_bucket(name, **options)
        client.create_bucket("interrupted", mode="strong")
        client.create_bucket("session", mode="lww")
        client.bucket("session").multi_put({"token": b"old", "cli": b"old"}, level="all")
        # A bucket that is deleted and created again must stay empty.
        client.create_bucket("recreated", mode="lww")
        client.bucket("recreated").put("gone", b"gone", level="all")
        client.delete_bucket("recreated")
        client.create_bucket("recreated", mode="lww")
        client.set_bucket("recreated", write_level="all")
    level_3 = generate_level_3.generate(cluster)
    level_2 = generate_level_2.generate(cluster)
    key, op_id, version = asyncio.run(interrupted_write(cluster.profile))
    expected = populate(cluster)
    expected["recreated"] = {"gone": []}
    manifest = client_artifacts(cluster) | level_2 | level_3
    manifest["interrupted"] = {"key": key, "op_id": op_id, "version": version}
    with stored.connect(cluster.profile) as client:
        manifest["policies"] = stored.policies(client)
        records = {n: stored.read(client.bucket(n), keys) for n, keys in expected.items()}
    # The manifest holds what was written, and not merely what the release returned.
    for name, keys in expected.items():
        for key, values in keys.items():
            found = records[name][key]["siblings"] if records[name][key] else []
            assert found == sorted(map(stored.show, values)), (name, key, found)
    manifest["hints"] = cluster.hints()
    cluster.kill(1, 2)
    return manifest | {"records": records}


def main(version: str, destination: str) -> None:
    build, fixture = Build.released(version), Path(destination)
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary) / "cluster"
        lay_out(build, root)
        with Cluster(build, root) as cluster:
            manifest = generate(cluster)
        fixture.mkdir(parents=True)
        stored.pack(root, fixture)
        generate_level_4.generate(build, Path(temporary) / "regions", fixture / "regions")
        manifest |= generate_level_5.generate(build, Path(temporary) / "move", fixture / "move")
        backups = fixture.resolve() / "backups"
        manifest |= generate_backups.generate(build, Path(temporary) / "backed-up", backups)
        groups = fixture.resolve() / "groups"
        manifest |= generate_level_6.generate(build, Path(temporary) / "groups", groups)
        generate_foundings.generate(build, Path(temporary), fixture)
    # One record per line.
    text = re.sub(r"\n {4,}|\n {3}(?=\})", " ", json.dumps(manifest, indent=1))
    (fixture / stored.MANIFEST).write_text(text + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
