"""Backup and restore with real clusters and a real S3 server, all on loopback."""

from __future__ import annotations

import json
import os
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer

import annulet
import annulet.sync
import pytest

from backups import (
    KEY_ID,
    KEYS,
    MIB,
    SECRET,
    cluster,
    connect,
    contents,
    environment,
    kill_midway,
    minio,
    run,
    serving,
    stalling_proxy,
)
from harness import PATIENCE, running, wait_for


@pytest.fixture(scope="module")
def s3(tool, tmp_path_factory):
    with minio(tool("minio"), tmp_path_factory.mktemp("minio")) as started:
        yield started


@pytest.fixture(scope="module")
def source(current, tmp_path_factory):
    """Three nodes with all modes. `carts` needs two chunks, and `default` two token ranges."""
    with cluster(current, tmp_path_factory.mktemp("source") / "cluster", 3) as nodes:
        nodes.cli("bucket", "create", "carts", "--mode", "siblings", "--ttl", "30d")
        nodes.cli("bucket", "create", "strong", "--mode", "strong")
        with connect(nodes) as client:
            for name, count, size in [
                ("default", 5400, 5000),
                ("carts", 120, 50_000),
                ("carts", 120, 50_000),
                ("strong", 300, 10),
            ]:
                entries = [(b"\xff%d" % number, os.urandom(size)) for number in range(count)]
                results = client.bucket(name).multi_put(entries)
                assert not [result for result in results if isinstance(result, annulet.Error)]
            client.bucket("default").put("expires", "later", ttl=86_400)
        yield nodes


@pytest.fixture(scope="module")
def expected(source):
    return contents(source)


@pytest.fixture(scope="module")
def saved(source, s3):
    return run(source, "backup", "s3://backups/whole", endpoint=s3.endpoint)


@pytest.fixture
def new_cluster(current, tmp_path):
    with ExitStack() as stack:

        def start(name, nodes=1, build=current, **settings):
            return stack.enter_context(cluster(build, tmp_path / name, nodes, **settings))

        yield start


@pytest.mark.parametrize("nodes", [1, 5])
def test_a_backup_in_s3_restores_into_any_size(s3, saved, expected, new_cluster, nodes):
    assert saved["keys"] == sum(len(entries) for _, entries in expected.values())
    assert {name.split("/")[0] for name in s3.files("whole")} == {"data", "manifest.json", "tags"}
    target = new_cluster("target", nodes)
    variables = KEYS | {"AWS_ENDPOINT_URL": s3.endpoint}
    verified = run(target, "backup", "verify", "s3://backups/whole/", variables=variables)
    assert verified["sha256"] == saved["sha256"]
    restored = run(target, "restore", "s3://backups/whole", variables=variables)
    assert (restored["keys"], restored["warnings"]) == (saved["keys"], [])
    assert contents(target) == expected


def test_a_used_prefix_is_refused(source, s3, saved):
    for location, why in [("whole", "already holds a backup"), ("", "is not empty")]:
        error = run(source, "backup", f"s3://backups/{location}", endpoint=s3.endpoint, code=2)
        assert why in error["message"]
    run(source, "backup", "s3://backups/whol", "--bucket", "strong", endpoint=s3.endpoint)


def test_a_damaged_object_is_refused_before_anything_is_written(source, s3, new_cluster):
    run(source, "backup", "s3://backups/damaged", endpoint=s3.endpoint)
    target = new_cluster("target")
    before = contents(target)
    manifest = json.loads(s3.request("GET", "/backups/damaged/manifest.json")[1])
    last = manifest["contents"]["buckets"][-1]["chunks"][-1]["sha256"]
    for name in (f"data/{last}.zst", "manifest.json"):
        path = f"/backups/damaged/{name}"
        whole = s3.request("GET", path)[1]
        for damaged in (whole[:-1], whole[:-9] + bytes([whole[-9] ^ 1]) + whole[-8:]):
            assert s3.request("PUT", path, damaged)[0] == 200
            error = run(target, "restore", "s3://backups/damaged", endpoint=s3.endpoint, code=3)
            assert f"is corrupt: {name}" in error["message"]
    assert contents(target) == before


def test_a_killed_backup_and_a_killed_restore_resume(source, s3, expected, new_cluster):
    location = "s3://backups/killed"
    kill_midway(source, s3, 26 * MIB, "backup", location)
    receipts = [name for name in s3.files("killed") if name.startswith("progress/")]
    assert len(receipts) > 3
    target = new_cluster("target")
    error = run(target, "restore", location, endpoint=s3.endpoint, code=3)
    assert "is incomplete" in error["message"]
    error = run(target, "backup", location, endpoint=s3.endpoint, code=2)
    assert "another cluster" in error["message"]
    # The proxy would stall a run that started from the beginning.
    with stalling_proxy(s3, 14 * MIB) as (url, _):
        saved = run(source, "backup", location, endpoint=url)
    assert saved["resumed"]

    # The verification reads everything once. The writing stops among the siblings.
    size = saved["stored_bytes"]
    kill_midway(target, s3, size + 71 * MIB // 2, "restore", location)
    partial = contents(target)
    assert 0 < len(partial["carts"][1]) < len(expected["carts"][1])
    with connect(target) as client:
        # What a run leaves when it is killed between the siblings of a key.
        key = min(expected["carts"][1].keys() - partial["carts"][1].keys())
        with connect(source) as original:
            client.bucket("carts").put(key, original.bucket("carts").get(key).siblings[0])
    with stalling_proxy(s3, 8 * MIB) as (url, _):
        restored = run(target, "restore", location, endpoint=url)
    assert restored["resumed"]
    assert restored["keys"] + restored["skipped_as_restored"] == saved["keys"]
    assert contents(target) == expected


def test_a_bucket_that_was_cleared_after_a_kill_is_restored_whole(s3, saved, expected, new_cluster):
    target = new_cluster("target")
    kill_midway(target, s3, saved["stored_bytes"] + 14 * MIB, "restore", "s3://backups/whole")
    assert contents(target)["default"][1]
    target.cli("clear", "--bucket", "default", "--yes")
    run(target, "restore", "s3://backups/whole", endpoint=s3.endpoint)
    assert contents(target) == expected


def test_a_resumed_restore_reinstates_the_quota_that_it_suspended(s3, saved, new_cluster):
    target, restore = new_cluster("target"), ("restore", "s3://backups/whole", "--overwrite")
    target.cli("put", "earlier", "value")
    target.cli("bucket", "set", "default", "--max-bytes", "1MiB")
    kill_midway(target, s3, saved["stored_bytes"] + 14 * MIB, *restore)
    assert target.cli("bucket", "show", "default")["max_bytes"] is None
    restored = run(target, *restore, endpoint=s3.endpoint)
    assert restored["resumed"]
    assert restored["keys"] + restored["skipped_as_restored"] == saved["keys"]
    assert target.cli("bucket", "show", "default")["max_bytes"] == MIB


def test_a_killed_backup_to_a_directory_resumes(new_cluster, tmp_path):
    nodes, backup = new_cluster("source", 3), tmp_path / "backup"
    nodes.cli("bucket", "create", "single", "--mode", "lww", "--replicas", 1)
    with connect(nodes) as client:
        for name in ("default", "single"):
            client.bucket(name).multi_put([(f"key-{number}", name) for number in range(100)])
    # Without this node, `default` can be read and `single` cannot.
    nodes.stop(3)
    command = nodes.build.command("backup", backup)
    with running(command, tmp_path / "killed", environment(nodes, {})):
        wait_for("a receipt", lambda: list(backup.glob("progress/*.json")))
    (chunk,) = backup.glob("data/*")
    chunk.write_bytes(chunk.read_bytes()[:-1])
    (backup / "data/partial.zst#1").touch()
    nodes.start(3)
    assert run(nodes, "backup", backup)["resumed"]
    assert sorted(path.name for path in backup.iterdir()) == ["data", "manifest.json", "tags"]
    assert len(list(backup.glob("data/*"))) == 2
    target = new_cluster("target")
    run(target, "restore", backup)
    assert contents(target) == contents(nodes)


@pytest.mark.parametrize(
    ("flags", "code"), [([], 0), (["--bucket", "default", "--bucket", "single"], 3)]
)
def test_a_deleted_bucket_fails_only_a_backup_that_names_it(new_cluster, tmp_path, flags, code):
    nodes, backup = new_cluster("source", 3), tmp_path / "backup"
    nodes.cli("bucket", "create", "single", "--mode", "lww", "--replicas", 1)
    nodes.stop(3)
    command = nodes.build.command("backup", backup, *flags)
    with running(command, tmp_path / "first", environment(nodes, {})) as process:
        wait_for("a receipt", lambda: list(backup.glob("progress/*.json")))
        nodes.cli("bucket", "delete", "single")
        assert process.wait(PATIENCE) == code
    assert "single was deleted during the backup" in (tmp_path / "first.err").read_text()
    if code:
        run(nodes, "backup", backup)
    verified = run(nodes, "backup", "verify", backup)
    assert [bucket["name"] for bucket in verified["buckets"]] == ["default"]


def test_the_largest_values_need_a_cluster_that_accepts_them(new_cluster, tmp_path):
    nodes, backup = new_cluster("source", value_bytes_max=64 * MIB), tmp_path / "backup"
    with connect(nodes) as client:
        client.bucket("default").put("small", "value")
        client.bucket("default").put("largest", os.urandom(64 * MIB))
    run(nodes, "backup", backup)
    same = new_cluster("same", value_bytes_max=64 * MIB)
    run(same, "restore", backup)
    assert contents(same) == contents(nodes)

    smaller = new_cluster("smaller")
    assert "key largest" in run(smaller, "restore", backup, code=2)["message"]
    assert not contents(smaller)["default"][1]
    restored = run(smaller, "restore", backup, "--skip-oversized")
    assert (restored["keys"], restored["skipped"]) == (1, 1)
    assert "key largest" in restored["warnings"][0]


def test_fencing_tokens_keep_growing(new_cluster, tmp_path):
    nodes, target = new_cluster("source"), new_cluster("target")
    nodes.cli("bucket", "create", "locks", "--mode", "strong")
    with connect(nodes) as client, client.bucket("locks").lock("job", ttl=5) as lock:
        run(nodes, "backup", tmp_path / "backup")
        old = lock.token
    run(target, "restore", tmp_path / "backup")
    with connect(target) as client, client.bucket("locks").lock("job", ttl=5) as lock:
        assert lock.token > old


def test_s3_errors_give_the_reason_and_no_secret(source, s3):
    for location, wrong, why in [
        ("backups/a", {"AWS_SECRET_ACCESS_KEY": "a-wrong-secret"}, "SignatureDoesNotMatch"),
        ("backups/a", {"AWS_SESSION_TOKEN": "a-wrong-token"}, "InvalidToken"),
        ("missing/a", {}, "NoSuchBucket"),
    ]:
        command = ["backup", f"s3://{location}"]
        error = run(source, *command, endpoint=s3.endpoint, variables=KEYS | wrong, code=3)
        assert why in error["message"]


def test_instance_credentials_are_fetched_only_on_request(source, s3, saved):
    asked = []

    class Metadata(BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            role = {"AccessKeyId": KEY_ID, "SecretAccessKey": SECRET, "Token": ""}
            body = json.dumps(role | {"Expiration": "2200-01-01T00:00:00Z"})
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body.encode() if self.path.endswith("/role") else b"role")

        def do_PUT(self):
            self.do_GET()

    with serving(HTTPServer(("127.0.0.1", 0), Metadata)) as url:
        command = ["backup", "verify", "s3://backups/whole"]
        settings = {"endpoint": s3.endpoint, "variables": {"AWS_METADATA_ENDPOINT": url}}
        assert "no S3 credentials" in run(source, *command, **settings, code=2)["message"]
        assert not asked
        assert run(source, *command, "--s3-instance-credentials", **settings)["verified"]
        assert asked


def test_https_needs_a_trusted_ca(current, source, tool, tmp_path):
    certs = tmp_path / "certs"
    current.run("cert", "ca", "--dir", certs)
    current.run("cert", "peer", "s3", "--host", "127.0.0.1", "--dir", certs)
    with minio(tool("minio"), tmp_path / "minio", certs) as s3:
        command = ["backup", "s3://backups/a", "--bucket", "strong"]
        assert "certificate" in run(source, *command, endpoint=s3.endpoint, code=3)["message"]
        variables = KEYS | {"AWS_CA_BUNDLE": str(certs / "ca.pem")}
        assert run(source, *command, endpoint=s3.endpoint, variables=variables)["keys"] == 300
