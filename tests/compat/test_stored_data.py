"""Data directories, tokens and files written by a release work with the current build."""

from __future__ import annotations

import json
import os
import tarfile
import uuid

import pytest
from annulet import sync

import stored
from harness import NODES, RELEASES, Cluster, substitute, wait_for

# The header of a record of 100 bytes, and a body that was never written.
TORN_RECORD = b"\xde\xad\xbe\xef\x64\x00\x01" + bytes(100)
GET_AT_ONE = ["get", "k", "--level", "one", "--timeout", "2s"]


def since(version):
    """Limits tests to the fixtures of this release and of later ones."""
    versions = list(RELEASES)
    return pytest.mark.parametrize("fixture", versions[versions.index(version) :], indirect=True)


@pytest.fixture(scope="module", params=RELEASES)
def fixture(request):
    return stored.checked_in(request.param)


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


def await_recovery(cluster):
    """Crashed nodes need all their peers before they serve async buckets."""
    wait_for(
        "crash recovery",
        lambda: all(cluster.request(n, "GET", "/readyz")[2].strip() == b"ready" for n in NODES),
    )


def raise_level(cluster, ahead, behind):
    """Lets two nodes reach the level at which each serves alone. A full disk keeps one behind."""
    config = cluster.config(behind).read_text()
    substitute(cluster.config(behind), r"(disk_reserve_bytes =) \d+", rf"\1 {1 << 60}")
    cluster.start(ahead, behind)
    cluster.stop(ahead, behind)
    cluster.config(behind).write_text(config)


def test_every_node_has_sst_blob_and_wal_data_and_no_keys(fixture):
    with tarfile.open(fixture / stored.ARCHIVE) as archive:
        files = [member.name for member in archive if member.size]
    for node in NODES:
        suffixes = {name.rpartition(".")[2] for name in files if name.startswith(f"node-{node}/")}
        assert suffixes >= {"sst", "blob", "log"}
    assert not [name for name in files if name.endswith((".key", ".pem"))]


def check_records(cluster, manifest, names):
    with stored.connect(cluster.profile) as client:
        assert stored.policies(client) == manifest["policies"]
        for name in names:
            records = manifest["records"][name]
            assert scanned(client.bucket(name)) == live(records), name
            assert stored.read(client.bucket(name), records) == records, name


@pytest.mark.parametrize("setting", ["", "feature_level_max = 1\n"], ids=["default", "held"])
def test_buckets_and_records_read_back_whole(private, manifest, setting):
    substitute(private.root / "cluster.toml", r"\A", setting)
    private.start(1, 2)
    assert private.cli("cluster", "status", code=None)["features"]["level"] >= stored.MINIMUM_LEVEL
    check_records(private, manifest, manifest["records"].keys() - {"async"})
    private.start(3)
    await_recovery(private)
    check_records(private, manifest, ["async"])


def test_a_node_with_a_torn_log_recovers_all_data(private, manifest):
    with max(private.root.glob("node-3/data/store/*.log")).open("ab") as log:
        log.write(TORN_RECORD)
    private.start(*NODES)
    assert "recovered the metadata log" in private.config(3).with_suffix(".err").read_text()
    await_recovery(private)
    private.kill(1)
    check_records(private, manifest, manifest["records"])


@pytest.mark.parametrize("fixture", ["0.1.0"], indirect=True)
def test_a_cluster_below_the_minimum_level_is_recovered_without_a_majority(private, manifest):
    private.launch(1, private.build)
    log = private.config(1).with_suffix(".err")
    wait_for("the advice", lambda: "annulet cluster recover" in log.read_text())
    assert private.request(1, "GET", "/readyz")[0] == 503
    assert (
        "feature level 1" in private.build.run(*GET_AT_ONE, profile=private.profile, code=3).stderr
    )
    private.cli("cluster", "recover", "--yes")
    private.await_ready(1)
    with stored.connect(private.profile) as client:
        records = manifest["records"]["lww"]
        assert stored.read(client.bucket("lww"), records, "one") == records


def test_hints_reach_their_replica(private, manifest):
    private.start(1, 2)
    wait_for("all hints to be listed", lambda: private.hints() == manifest["hints"] > 0)
    private.start(3)
    # Nothing is read while the other replicas are up, so read repair cannot deliver the data.
    wait_for("hinted handoff", lambda: private.hints() == manifest.get("quarantined", 0))
    await_recovery(private)
    private.kill(1, 2)
    with stored.connect(private.profile) as client:
        for name, records in manifest["records"].items():
            # Strong buckets do not use hints.
            if manifest["policies"][name]["mode"] != "strong":
                assert stored.read(client.bucket(name), records, "one") == records, name


def test_sessions_refuse_a_stale_replica(private, manifest):
    in_session = ["--bucket", "session", "--session", private.root / "client/session"]
    raise_level(private, ahead=1, behind=3)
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


@since("0.2.0")
class TestFeatureLevel2:
    def test_settings_are_kept(self, private, manifest):
        private.start(1, 2)
        assert stored.settings(private) == manifest["settings"]

    def test_purge_marks_are_kept(self, client, manifest):
        # Node 3 is down, so no new marks arise. Without marks, the session would reject replicas
        # that lack the values it saw, and the operation would resolve as not applied.
        session = client.session_from(bytes.fromhex(manifest["purged"]["session"]))
        long_ago = "00112233445566778899aabbccddeeff-2-18bcfe56800-1"
        for name in manifest["purged"]["buckets"]:
            bucket = session.bucket(name)
            assert bucket.get("live").value == b"live", name
            assert [bucket.get("deleted"), bucket.get("expired")] == [None, None], name
            bucket.put("expired", b"new")
            assert bucket.get("expired").siblings == [b"new"], name
        assert client.bucket("purged-strong").resolve("deleted", long_ago) == ("forgotten", None)

    def test_quarantined_hints_are_kept_and_not_applied(self, private, manifest):
        private.start(*NODES)
        wait_for("hinted handoff", lambda: private.hints() == manifest["quarantined"] > 0)
        members = private.cli("cluster", "hints")["members"]
        assert sum(member["aside"] for member in members) == manifest["quarantined"]
        with stored.connect(private.profile) as client:
            assert scanned(client.bucket("late")) == {}

    def test_counters_and_fencing_tokens_continue(self, client, manifest):
        bucket = client.bucket("primitives")
        assert bucket.increment("count", 1) == manifest["count"] + 1
        with bucket.lock("lock", 60) as lock:
            assert lock.token > manifest["fencing_token"]


@since("0.3.0")
class TestFeatureLevel3:
    def test_size_limits_are_kept_and_enforced(self, cluster, client, manifest):
        assert stored.size_limits(cluster) == manifest["size_limits"]
        assert manifest["size_limits"].keys() == {"cache", "quota"}

        def is_refused():
            try:
                client.bucket("quota").put(uuid.uuid4().hex, os.urandom(4096))
            except sync.Error as error:
                return "quota" in str(error)

        wait_for("the quota", is_refused)

    def test_evicted_values_stay_absent_and_others_stay(self, client, manifest):
        found = stored.read(client.bucket("cache"), manifest["cached"])
        assert {key: entry and entry["value"] for key, entry in found.items()} == manifest["cached"]

    def test_redis_hashes_and_counters_continue(self, cluster):
        with stored.redis(cluster, "redis") as call:
            assert call("TYPE hash") == "+hash"
            assert call("HGET hash name") == "Ada"
            assert call("HINCRBY hash visits 1") == 42
            assert call("INCR count") == 42


@since("0.4.0")
def test_regions_sets_and_forwarding_hints_are_kept(current, fixture, tmp_path):
    stored.unpack(fixture / "regions", tmp_path)
    with Cluster(current, tmp_path) as cluster:
        cluster.start(1, 2)
        wait_for("forwarding", lambda: cluster.metric(1, "annulet_forwarded_total"))
        cluster.stop(2)
        assert cluster.cli("bucket", "show", "homed")["regions"] == ["eu"]
        with stored.redis(cluster, "homed") as call:
            assert [call("SADD set b c"), call("SCARD set")] == [1, 3]
        cluster.start(2)
        cluster.configure_joiner(3)
        cluster.config(3).write_text('region = "asia"\n' + cluster.config(3).read_text())
        cluster.launch(3, current)
        log = cluster.config(3).with_suffix(".err")
        wait_for("the refusal of another region", lambda: "cluster set" in log.read_text())
        cluster.kill(1)
        with stored.connect(cluster.profile) as client:
            assert client.bucket("default").get("forwarded", level="one").value == b"value"


@pytest.mark.long
@since("0.5.0")
def test_an_interrupted_bucket_move_finishes_with_all_data(current, fixture, manifest, tmp_path):
    def check(client, name):
        records = manifest[f"move_{name}"]
        assert scanned(client.bucket(name)) == live(records), name
        assert stored.read(client.bucket(name), records) == records, name

    stored.unpack(fixture / "move", tmp_path)
    with Cluster(current, tmp_path) as cluster:
        # Node 4 is a new replica of every partition, so none can switch yet.
        cluster.start(1, 2, 3)
        with stored.connect(cluster.profile) as client:
            status = client.bucket_move_status("moving")
            assert status.phase == "copying"
            assert 0 < status.partitions_left < status.partitions
            cluster.start(4)
            check(client, "moving")
            wait_for("the move", lambda: client.bucket_move_status("moving").phase == "done")
            assert cluster.cli("bucket", "show", "moving")["regions"] == ["us"]
            # The erasure has rewritten the files of the region that holds this bucket.
            check(client, "cache")
            cluster.kill(1, 3)
            check(client, "moving")


@pytest.mark.parametrize("kind", ["sharded", "differential", "encrypted"])
@since("0.6.0")
def test_backups_restore_whole(current, fixture, manifest, tmp_path, kind):
    backup = [fixture / "backups" / kind]
    backup += ["--identity", stored.IDENTITY] if kind == "encrypted" else []
    with stored.one_node(current, tmp_path / "cluster") as cluster:
        cluster.cli("backup", "verify", *backup)
        cluster.cli("restore", *backup)
        with stored.connect(cluster.profile) as client:
            assert stored.policies(client) == manifest["backed_up_policies"]
            for name, content in manifest["backed_up"].items():
                assert stored.content(client.bucket(name)) == content, name


@since("0.8.0")
class TestFeatureLevel6:
    def check(self, client, manifest):
        for mode, content in manifest["groups_content"].items():
            bucket = client.bucket(mode)
            assert stored.content(bucket) == content, mode
            own = sorted(key.encode() for key in content if key.startswith("user:7/"))
            assert list(bucket.scan(prefix="user:7/")) == own, mode
        settings = [(b.group_by, b.group_max_bytes) for b in client.buckets() if b.group_by]
        assert settings == [("/", 1 << 20)] * len(stored.MODES)

    def test_groups_tokens_and_cursors_are_kept(self, current, fixture, manifest, tmp_path):
        stored.unpack(fixture / "groups", tmp_path)
        with Cluster(current, tmp_path) as cluster:
            cluster.start(*cluster.addresses)
            assert cluster.await_feature_level(current) >= manifest["groups_level"] == 6
            with stored.connect(cluster.profile) as client:
                session = client.session_from(bytes.fromhex(manifest["groups_session"]))
                for mode in stored.MODES[:2]:
                    assert b"user:7/session" in list(session.bucket(mode).scan(prefix="user:7/"))
                self.check(client, manifest)
                scan = client.bucket("lww").scan
                for direction, cursor in manifest["groups_cursors"].items():
                    order = {"prefix": "user:7/", "reverse": direction == "reverse"}
                    assert list(scan(**order, cursor=cursor)) == list(scan(**order))[3:]

    def test_a_backup_of_groups_restores_whole(self, current, fixture, manifest, tmp_path):
        with stored.one_node(current, tmp_path / "cluster") as cluster:
            cluster.cli("restore", fixture / "groups/backups/differential")
            with stored.connect(cluster.profile) as client:
                self.check(client, manifest)
