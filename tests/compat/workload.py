"""Client workloads that run under any version of the Python package.

workload.py exercise PROFILE    make every kind of call and check its result
workload.py write PROFILE NAME  write until killed, and print each acknowledged write
workload.py statistics PROFILE  print the names of the client's counters
"""

from __future__ import annotations

import asyncio
import itertools
import json
import sys
from collections.abc import Callable
from pathlib import Path

import annulet
from annulet import sync

from harness import PATIENCE
from stored import connect

MODES = ["lww", "siblings", "strong"]


def value_of(key: str) -> bytes:
    """Every eighth value is large enough to be stored apart."""
    return key.encode() * (1000 if sum(key.encode()) % 8 == 0 else 1)


def value(bucket: sync.Bucket, key: str, level: str | None = None) -> bytes | None:
    entry = bucket.get(key, level=level)
    return entry.value if entry else None


def conflicts(call: Callable[[], object]) -> bool:
    try:
        call()
    except sync.Conflict:
        return True
    return False


def single_calls(bucket: sync.Bucket) -> None:
    for content in [b"", b"\x00\xff", bytes(range(256)) * 8192]:
        old = bucket.get("key")
        written = bucket.put("key", content, context=old.context or None if old else None)
        entry = bucket.get("key")
        assert entry is not None
        assert (entry.siblings, entry.version) == ([content], written.version)
    assert bucket.exists("key")
    assert entry is not None
    bucket.delete("key", context=entry.context or None)
    assert bucket.get("key") is None
    assert not bucket.exists("key")


def multi_calls_and_scans(bucket: sync.Bucket) -> None:
    entries = {f"multi-{n}": value_of(f"multi-{n}") for n in range(100)}
    assert all(isinstance(result, sync.Written) for result in bucket.multi_put(entries))
    got = bucket.multi_get([*entries, "missing"])
    assert [e.value if isinstance(e, sync.Entry) else e for e in got] == [*entries.values(), None]
    assert {e.key.decode(): e.value for e in bucket.scan_entries(page_entries=7)} == entries
    scan = bucket.scan(page_entries=7)
    first = list(itertools.islice(scan, 20))
    assert {key.decode() for key in [*first, *bucket.scan(cursor=scan.cursor)]} == set(entries)


def lww_calls(bucket: sync.Bucket) -> None:
    for level in ["one", "quorum", "all", "available", "each_quorum", "r=1,w=3"]:
        bucket.put(level, level.encode(), level=level)
        assert value(bucket, level, "all") == level.encode()
    assert bucket.touch("all", expires_at=7e9)
    entry = bucket.get("all")
    assert entry is not None
    assert entry.expires_at == 7e9
    assert all(isinstance(done, sync.Written) for done in bucket.multi_delete(["all", "quorum"]))
    assert bucket.multi_get(["all", "quorum"]) == [None, None]


def sibling_calls(client: sync.Client) -> None:
    bucket = client.bucket("siblings")
    bucket.put("both", b"a")
    bucket.put("both", b"b")
    entry = bucket.get("both")
    assert entry is not None
    assert sorted(entry.siblings) == [b"a", b"b"]
    assert bucket.put("both", b"ab", context=entry.context).siblings == 1
    client.create_bucket("union", mode="siblings", merge="union")
    client.create_bucket("counter", mode="siblings", merge="counter")
    for element, amount in [("a", 2), ("b", 3)]:
        client.bucket("union").put("set", sync.set_of([element]))
        client.bucket("counter").put("count", sync.counter_add(None, amount))
    assert sync.set_elements(value(client.bucket("union"), "set")) == {b"a", b"b"}
    assert sync.counter_total(value(client.bucket("counter"), "count")) == 5


def strong_calls(bucket: sync.Bucket) -> None:
    first = bucket.put_if_absent("lock", b"1").version
    assert conflicts(lambda: bucket.put_if_absent("lock", b"0"))
    bucket.put_if_version("lock", b"2", first)
    assert conflicts(lambda: bucket.delete_if_version("lock", first))
    updated = bucket.update("lock", lambda old: (old or b"") + b"3")
    assert updated is not None
    assert value(bucket, "lock") == b"23"
    bucket.delete_if_version("lock", updated.version)
    assert not bucket.exists("lock")


def session_calls(client: sync.Client, other: sync.Client) -> None:
    session = client.session()
    keys = [f"session-{n}" for n in range(20)]
    for name, key in itertools.product(["lww", "siblings"], keys):
        session.bucket(name).put(key, key.encode(), level="one")
    resumed = other.session_from(session.to_bytes())
    for name in ["lww", "siblings"]:
        assert [value(resumed.bucket(name), key, "one") for key in keys] == [*map(str.encode, keys)]
        assert {key.decode() for key in resumed.bucket(name).scan()} >= set(keys)


async def automatic_batches(profile: Path) -> None:
    keys = [f"batch-{n}" for n in range(200)]
    async with await annulet.connect(profile=profile, timeout=PATIENCE) as client:
        bucket = client.bucket("lww")
        await asyncio.gather(*(bucket.put(key, value_of(key)) for key in keys))
        entries = await asyncio.gather(*map(bucket.get, keys))
    assert [entry.value if entry else None for entry in entries] == [*map(value_of, keys)]


def exercise(profile: Path) -> None:
    with connect(profile) as client:
        client.create_bucket("lww", mode="lww")
        client.create_bucket("siblings", mode="siblings")
        client.create_bucket("strong", mode="strong")
        for mode in MODES:
            single_calls(client.bucket(mode))
            multi_calls_and_scans(client.bucket(mode))
        lww_calls(client.bucket("lww"))
        sibling_calls(client)
        strong_calls(client.bucket("strong"))
        with connect(profile) as other:
            session_calls(client, other)
        asyncio.run(automatic_batches(profile))
        assert client.set_bucket("lww", read_level="one").read_level == "one"
        client.delete_bucket("union")
        assert {bucket.name for bucket in client.buckets()} == {*MODES, "default", "counter"}


def write(profile: Path, name: str) -> None:
    """Prints `[bucket, key, state]`. The last state of a key says what a read must return."""

    def report(*line: str) -> None:
        sys.stdout.write(json.dumps(line) + "\n")
        sys.stdout.flush()

    with sync.connect(profile=profile, timeout=10) as client:
        for number in itertools.count():
            mode, key = MODES[number % 3], f"{name}-{number}"
            bucket = client.bucket(mode)
            try:
                written = bucket.put(key, value_of(key))
                report(mode, key, "present")
                if number % 5 == 0:
                    report(mode, key, "unknown")
                    bucket.delete(key, context=written.context)
                    report(mode, key, "absent")
                if number % 10 == 3:
                    batch = {f"{key}-{n}": value_of(f"{key}-{n}") for n in range(5)}
                    results = bucket.multi_put(batch, raise_on_error=False)
                    for each, result in zip(batch, results, strict=True):
                        if isinstance(result, sync.Written):
                            report(mode, each, "present")
            except (sync.Unavailable, sync.Timeout, sync.Overloaded) as error:
                print(key, error, file=sys.stderr)


def statistics(profile: Path) -> None:
    with connect(profile) as client:
        print("\n".join(client.statistics()))


if __name__ == "__main__":
    actions: dict[str, Callable[..., None]] = {
        "exercise": exercise,
        "write": write,
        "statistics": statistics,
    }
    actions[sys.argv[1]](Path(sys.argv[2]), *sys.argv[3:])
