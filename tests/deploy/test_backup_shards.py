"""Sharded, differential and encrypted backups, with real clusters, MinIO and age."""

from __future__ import annotations

import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import annulet
import pytest

from backups import MIB, cluster, connect, contents, environment, kill_midway, minio, run
from harness import ROOT, execute

SHARDS = 3


@pytest.fixture(scope="module")
def s3(tool, tmp_path_factory):
    with minio(tool("minio"), tmp_path_factory.mktemp("minio")) as started:
        yield started


def new_identity(tool, path):
    """Writes an identity file, and returns its recipient."""
    execute([tool("age-keygen"), "-o", str(path)])
    return execute([tool("age-keygen"), "-y", str(path)]).stdout.strip()


def write(bucket, numbers, size):
    entries = [(f"secret-key-{n}", b"secret-value" + os.urandom(size)) for n in numbers]
    assert not [one for one in bucket.multi_put(entries) if isinstance(one, annulet.Error)]


def in_shards(nodes, s3, count, *args):
    """Runs all shards of a command at once, and returns their results."""

    def shard(index):
        return run(nodes, *args, "--shard", f"{index}/{count}", endpoint=s3.endpoint)

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(shard, range(count)))


def states(nodes, s3, root):
    listed = run(nodes, "backup", "list", root, endpoint=s3.endpoint)["backups"]
    return {one["name"]: one["state"] for one in listed}


def test_an_interrupted_backup_of_every_kind_restores_equal(current, tool, s3, tmp_path):
    identity, wrong = tmp_path / "identity.txt", tmp_path / "wrong.txt"
    encrypt = ("--recipient", new_identity(tool, identity))
    new_identity(tool, wrong)
    sunday, monday = "s3://backups/week/sunday", "s3://backups/week/monday"
    backup = ("backup", monday, "--base", sunday, *encrypt)
    restore = ("restore", monday, "--identity", identity)
    small = ("default", "lists", "locks")

    with cluster(current, tmp_path / "source", 3) as source, connect(source) as client:
        source.cli("bucket", "create", "lists", "--mode", "siblings")
        source.cli("bucket", "create", "locks", "--mode", "strong")
        source.cli("bucket", "create", "photos", "--mode", "lww", "--max-bytes", "1GiB")
        for name in small:
            write(client.bucket(name), range(300), 100)
        write(client.bucket("photos"), range(500), 50_000)
        in_shards(source, s3, 2, "backup", sunday, *encrypt)

        source.kill(3)
        for name in small:
            write(client.bucket(name), range(290, 310), 100)
            client.bucket(name).delete("secret-key-0")
        client.bucket("default").touch("secret-key-1", ttl=86_400)
        # About 2 MiB for each shard, in the bucket that is saved last.
        write(client.bucket("photos"), range(120), 50_000)
        expected = contents(source)

        run(source, *backup, "--shard", f"0/{SHARDS}", endpoint=s3.endpoint)
        kill_midway(source, s3, MIB, *backup, "--shard", f"1/{SHARDS}")
        assert any(name.startswith(f"1-of-{SHARDS}/progress/") for name in s3.files("week/monday"))
        assert states(source, s3, "s3://backups/week")["monday"] == "unfinished"
        for name in s3.files("week"):
            stored = s3.request("GET", f"/backups/week/{name}")[1]
            assert b"secret-" not in stored and b"secret-".hex().encode() not in stored, name

        with cluster(current, tmp_path / "target", 5) as target:
            empty = contents(target)
            for flags in ([], ["--prepare"]):
                error = run(target, *restore, *flags, endpoint=s3.endpoint, code=3)
                assert "is incomplete" in error["message"]

            saved = in_shards(source, s3, SHARDS, *backup)
            assert [one["shard"] for one in saved] == [*range(SHARDS)]
            assert saved[1]["resumed"]
            assert {(one["base"], one["encrypted"], one["shards"]) for one in saved} == {
                ("sunday", True, SHARDS)
            }
            listed = run(source, "backup", "list", "s3://backups/week", endpoint=s3.endpoint)
            sizes = {one["name"]: one["stored_bytes"] for one in listed["backups"]}
            assert sizes["monday"] < 0.3 * sizes["sunday"]

            verify = ("backup", "verify", monday)
            assert not run(target, *verify, endpoint=s3.endpoint)["records_verified"]
            verified = in_shards(target, s3, 2, *verify, "--identity", identity)
            assert all(one["records_verified"] for one in verified)
            for flags in ([], ["--identity", wrong], ["--identity", wrong, "--prepare"]):
                run(target, "restore", monday, *flags, endpoint=s3.endpoint, code=2)
            assert contents(target) == empty

            run(target, *restore, "--prepare", endpoint=s3.endpoint)
            assert target.cli("bucket", "show", "photos")["max_bytes"] is None
            kill_midway(target, s3, MIB, *restore, "--shard", "0/2")
            in_shards(target, s3, 2, *restore)
            assert contents(target)["photos"][1] == expected["photos"][1]
            run(target, *restore, endpoint=s3.endpoint)
            assert contents(target) == expected

    records = b""
    for name in s3.files("week/monday"):
        if name.endswith(".zst.age"):
            data = s3.request("GET", f"/backups/week/monday/{name}")[1]
            for command in ([tool("age"), "-d", "-i", identity], [tool("zstd"), "-d"]):
                data = subprocess.run(command, input=data, capture_output=True, check=True).stdout
            records += data
    assert records.count(b"secret-key-309") == len(small)


def test_pruning_in_s3_keeps_bases_and_foreign_objects(current, s3, tmp_path):
    root = "s3://backups/pruned"
    foreign = {"notes.txt", "other/manifest.txt", "other/data/a.zst", "a/notes.txt"}
    with cluster(current, tmp_path / "source", 1) as nodes:

        def backup(*args):
            return run(nodes, "backup", *args, endpoint=s3.endpoint)

        with connect(nodes) as client:
            write(client.bucket("default"), range(50), 100)
        in_shards(nodes, s3, 2, "backup", f"{root}/a")
        backup(f"{root}/b")
        backup(f"{root}/c", "--base", f"{root}/b")
        backup(f"{root}/d", "--base", f"{root}/b")
        backup(f"{root}/e", "--shard", "0/2")
        # Its prefix begins like the root's.
        backup(f"{root}-too/a")
        for name in foreign:
            assert s3.request("PUT", f"/backups/pruned/{name}", b"foreign")[0] == 200
        assert states(nodes, s3, root) == dict.fromkeys("abcd", "complete") | {"e": "unfinished"}

        before = s3.files("pruned")
        prune = ("prune", root, "--unfinished", "--keep-last", "0", "--keep")
        assert backup(*prune, "1h")["deleted"] == []
        assert sorted(backup(*prune, "1ms", "--dry-run")["deleted"]) == ["a", "c"]
        assert s3.files("pruned") == before
        pruned = backup(*prune, "1ms")
        assert sorted(pruned["deleted"]) == ["a", "c"]
        assert sorted(one["name"] for one in pruned["kept"]) == ["b", "d", "e"]
        kept = {name for name in before if name.startswith(("b/", "d/", "e/"))}
        assert set(s3.files("pruned")) == kept | foreign
        assert states(nodes, s3, root) == {"b": "complete", "d": "complete", "e": "unfinished"}
        for location in (f"{root}/d", f"{root}-too/a"):
            assert backup("verify", location)["keys"] == 50


# The pages and sections whose commands run together, in this order.
EXAMPLES = {
    "shards": [("backup.md", "Shards"), ("restore.md", "Restore in shards")],
    "differential": [("backup.md", "Differential backups")],
    "encryption": [
        ("backup.md", "Encryption"),
        ("backup-format.md", "Open a chunk without Annulet"),
    ],
    "prune": [("backup.md", "List and prune")],
}


def documented_blocks(page, section):
    text = (ROOT / "docs/operations" / page).read_text()
    text = text.split(f"\n## {section}\n")[1].split("\n## ")[0]
    blocks = re.findall(r"(?s)```sh\n(.*?)```", text)
    assert blocks, f"{page} has no commands under {section}"
    return blocks


@pytest.mark.parametrize("topic", EXAMPLES)
def test_the_examples_of_the_manual_work(current, tool, tmp_path, topic):
    blocks = [block for place in EXAMPLES[topic] for block in documented_blocks(*place)]
    (tmp_path / "backups").mkdir()
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/annulet").symlink_to(current.binary)
    for program in ("age", "age-keygen", "zstd"):
        (tmp_path / "bin" / program).symlink_to(tool(program))
    with (
        cluster(current, tmp_path / "source", 1) as source,
        cluster(current, tmp_path / "target", 1) as target,
    ):
        with connect(source) as client:
            write(client.bucket("default"), range(50), 100)
        for block in blocks:
            env = environment(target if "annulet restore" in block else source, {})
            env["PATH"] = f"{tmp_path / 'bin'}{os.pathsep}{env['PATH']}"
            script = block.replace(" /backups", " backups")
            execute(["bash", "-euo", "pipefail", "-c", script], env, cwd=tmp_path)
        if "annulet restore" in "".join(blocks):
            assert contents(target) == contents(source)
