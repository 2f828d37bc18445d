"""Data directories, tokens and files written by a release work with the current build."""

from __future__ import annotations

import json
import tarfile

import pytest
from annulet import sync

import stored
from harness import NODES, Cluster, wait_for

FIXTURES = [
    *(pytest.param(path, id=path.name) for path in stored.CHECKED_IN),
    pytest.param(None, id="fresh", marks=pytest.mark.long),
]


@pytest.fixture(scope="module", params=FIXTURES)
def fixture(request, tmp_path_factory):
    if request.param:
        return request.param
    released = request.getfixturevalue("released")
    destination = tmp_path_factory.mktemp("fresh") / "fixture"
    released.script("generate.py", released.binary, destination)
    return destination


@pytest.fixture(scope="module")
def manifest(fixture):
    return json.loads((fixture / stored.MANIFEST).read_text())


@pytest.fixture(scope="module")
def cluster(current, fixture, tmp_path_factory):
    """Nodes 1 and 2, which hold all data. Tests that write use keys or buckets of their own."""
    root = tmp_path_factory.mktemp("stored")
    stored.unpack(fixture, root)
    with Cluster(current, root) as cluster:
        cluster.start(1, 2)
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    with stored.connect(cluster.profile) as client:
        yield client


@pytest.fixture
def private(current, fixture, tmp_path):
    """A copy of the stored cluster for one test, with no node running."""
    stored.unpack(fixture, tmp_path)
    with Cluster(current, tmp_path) as cluster:
        yield cluster


def live(records):
    return {key: record for key, record in records.items() if record}


def scanned(bucket):
    entries = [(e.key.decode("latin-1"), stored.describe(e)) for e in bucket.scan_entries()]
    assert len(entries) == len(dict(entries))
    return dict(entries)


def test_the_first_release_has_a_fixture():
    assert "069ecba" in [path.name for path in stored.CHECKED_IN]


def test_every_node_has_sst_blob_and_wal_data_and_no_keys(fixture):
    with tarfile.open(fixture / stored.ARCHIVE) as archive:
        files = [member.name for member in archive if member.size]
    for node in NODES:
        suffixes = {name.rpartition(".")[2] for name in files if name.startswith(f"node-{node}/")}
        assert suffixes >= {"sst", "blob", "log"}
    assert not [name for name in files if name.endswith((".key", ".pem"))]


def test_buckets_and_records_read_back_whole(private, manifest):
    private.start(1, 2)
    with stored.connect(private.profile) as client:
        assert stored.policies(client) == manifest["policies"]
        for name, records in manifest["records"].items():
            assert scanned(client.bucket(name)) == live(records), name
            assert stored.read(client.bucket(name), records) == records, name


def test_hints_reach_their_replica(private, manifest):
    private.start(1, 2)
    wait_for("all hints to be listed", lambda: private.hints() == manifest["hints"] > 0)
    private.start(3)
    # Nothing is read while the other replicas are up, so read repair cannot deliver the data.
    wait_for("hinted handoff", lambda: private.hints() == 0)
    private.kill(1, 2)
    with stored.connect(private.profile) as client:
        for name, records in manifest["records"].items():
            # Strong buckets do not use hints.
            if manifest["policies"][name]["mode"] != "strong":
                assert stored.read(client.bucket(name), records, "one") == records, name


def test_sessions_refuse_a_stale_replica(private, manifest):
    in_session = ["--bucket", "session", "--session", private.root / "client/session"]
    private.start(3)
    with stored.connect(private.profile) as client:
        assert client.bucket("session").get("token", level="one").value == b"old"
        bucket = client.session_from(bytes.fromhex(manifest["session"])).bucket("session")
        with pytest.raises((sync.Unavailable, sync.Timeout)):
            bucket.get("token", level="one", timeout=0.5)
    private.cli("get", "cli", "--level", "one", "--timeout", "500ms", *in_session, code=3)
    private.start(1)
    with stored.connect(private.profile) as client:
        bucket = client.session_from(bytes.fromhex(manifest["session"])).bucket("session")
        assert bucket.get("token", level="one").value == b"new"
    got = private.build.run("get", "cli", "--level", "one", *in_session, profile=private.profile)
    assert got.stdout == "new"


def test_contexts_replace_only_the_siblings_they_saw(cluster, client, manifest):
    bucket = client.bucket("siblings")
    bucket.multi_put({"sst/concurrent": b"unseen", "wal/concurrent": b"unseen"})
    bucket.put("sst/concurrent", b"merged", context=bytes.fromhex(manifest["context"]))
    context = f"--context={manifest['cli_context']}"
    cluster.cli("put", "wal/concurrent", "merged", "--bucket", "siblings", context)
    for key in ["sst/concurrent", "wal/concurrent"]:
        assert sorted(bucket.get(key).siblings) == [b"merged", b"unseen"]


def test_sets_and_counters_can_be_updated(client):
    union, counter = client.bucket("union"), client.bucket("counter")
    old = union.get("sst/concurrent")
    elements = sync.set_of({*sync.set_elements(old.value), b"d"})
    union.put("sst/concurrent", elements, context=old.context)
    old = counter.get("sst/concurrent")
    counter.put("sst/concurrent", sync.counter_add(old.value, 10), context=old.context)
    assert sync.set_elements(union.get("sst/concurrent").value) == {b"a", b"b", b"c", b"d"}
    assert sync.counter_total(counter.get("sst/concurrent").value) == 5 - 2 + 10


def test_versions_work_as_conditions(client, manifest):
    bucket, version = client.bucket("strong"), manifest["records"]["strong"]["sst/large"]["version"]
    assert bucket.put_if_version("sst/large", b"next", version).version > version
    with pytest.raises(sync.Conflict):
        bucket.put_if_version("sst/large", b"again", version)


def test_op_ids_resolve(client, manifest):
    write = manifest["interrupted"]
    resolved = client.bucket("interrupted").resolve(write["key"], write["op_id"])
    assert resolved == ("applied", write["version"])


def test_cursors_continue_their_scan(client, manifest):
    rest = [key.decode("latin-1") for key in client.bucket("lww").scan(cursor=manifest["cursor"])]
    assert rest
    assert manifest["before_cursor"]
    assert sorted(manifest["before_cursor"] + rest) == sorted(live(manifest["records"]["lww"]))


@pytest.mark.parametrize("suffix", ["jsonl", "csv"])
@pytest.mark.parametrize("mode", ["lww", "siblings", "strong"])
def test_exports_import_whole(cluster, client, manifest, mode, suffix):
    def content(records):
        return {key: (r["siblings"], r["expires_at"]) for key, r in live(records).items()}

    name = f"{mode}-{suffix}"
    client.create_bucket(name, mode=mode)
    cluster.cli("import", cluster.root / f"client/{mode}.{suffix}", "--bucket", name)
    assert content(scanned(client.bucket(name))) == content(manifest["records"][mode])
