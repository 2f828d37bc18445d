"""`annulet import redis://`, from a real Valkey."""

from __future__ import annotations

import json
import os
import sys
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import redis

from harness import PATIENCE, Cluster, execute, reserve_port, running, wait_for
from load import repeating
from servers import HOST, Server, create_bucket, run_gateway, run_valkey

MIB = 1 << 20
SECRET = "hunter2"
PASSWORD = f"{SECRET}/@:#{SECRET}"
# The rights that the manual names.
RIGHTS = ["+@read", "+@connection", "+select", "+info"]
# A child's peak memory starts at that of its parent, so the parent must be small.
PEAK_KIB = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:])
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""


@dataclass
class Importer:
    cluster: Cluster
    bucket: str

    def command(self, *args: object) -> list[str]:
        return self.cluster.build.command("import", *args, "--bucket", self.bucket, "--timeout", 30)

    def env(self) -> dict[str, str]:
        return self.cluster.build.env(self.cluster.profile) | {"REDISCLI_AUTH": ""}

    def text(self, *args: object, code: int | None = 0, **env: str) -> str:
        """Returns all output, which must not contain the password."""
        done = execute(self.command(*args), self.env() | env, code)
        assert SECRET not in done.stdout + done.stderr
        return done.stdout + done.stderr

    def report(self, *args: object, code: int | None = 0, **env: str) -> Any:
        return json.loads(self.text(*args, "--json", code=code, **env))


@pytest.fixture
def importer(cluster: Cluster, bucket: str) -> Importer:
    return Importer(cluster, bucket)


def call(server: Server, *command: object, **options: object) -> Any:
    client: Any = server.client(protocol=2, **options)
    with client:
        return client.execute_command(*command)


@pytest.mark.parametrize("mode", ["strong", "lww"])
def test_the_gateway_serves_the_same_values_and_expiry_times(
    cluster: Cluster, valkey: Server, mode: str
) -> None:
    bucket = f"imported-{mode}"
    cluster.cli("bucket", "create", bucket, "--mode", mode, "--ttl", "1h")
    strings = {b"k%d" % number: b"%d" % number for number in range(2500)}
    strings |= {b"\xff\r\n\0": bytes(range(256)), b"empty": b"", b"k" * 4096: os.urandom(2 * MIB)}
    hashes = {b"h%d" % number: {b"": b"\xff", b"f": b""} for number in range(100)}
    hashes[b"wide"] = {b"%d" % number: b"v" for number in range(50_000)}
    with valkey.client() as source:
        source.mset(strings)
    for key, fields in hashes.items():
        call(valkey, "HSET", key, *(part for pair in fields.items() for part in pair))
    sets = {b"few": {b"", b"\xff", b"1"}, b"many": {b"%d" % number for number in range(5000)}}
    for key, members in sets.items():
        call(valkey, "SADD", key, *members)
    started_ms = time.time_ns() // 10**6
    expiry_ms = started_ms + 86_400_000
    for key in [b"k1", b"h1", b"many"]:
        call(valkey, "PEXPIREAT", key, expiry_ms)

    report = Importer(cluster, bucket).report(valkey.url)

    elapsed_ms = time.time_ns() // 10**6 - started_ms
    assert (report["stored"], report["skipped"]) == (len(strings | hashes | sets), {})
    with run_gateway(cluster, "--db", f"0={bucket}") as gateway, gateway.client() as client:
        assert client.mget(list(strings)) == list(strings.values())
        assert {key: client.hgetall(key) for key in hashes} == hashes
        assert {key: client.smembers(key) for key in sets} == sets
        assert (client.pttl("k2"), client.pttl("h2")) == (-1, -1)
        for key in [b"k1", b"h1", b"many"]:
            assert 0 <= expiry_ms - call(gateway, "PEXPIRETIME", key) <= elapsed_ms
    native = cluster.build.run("get", "k7", "--bucket", bucket, profile=cluster.profile)
    assert native.stdout == "7"


def test_a_string_that_looks_like_a_stored_hash_stays_a_string(
    importer: Importer, valkey: Server, gateway: Server, tmp_path: Path
) -> None:
    call(gateway, "HSET", "h", "f", "v")
    command = importer.cluster.build.command("get", "h", "--bucket", importer.bucket)
    with running(command, tmp_path / "get", importer.env()) as process:
        assert process.wait(PATIENCE) == 0
    stored = (tmp_path / "get.out").read_bytes()
    call(valkey, "SET", "s", stored)
    importer.text(valkey.url)
    assert call(gateway, "GET", "s") == stored


def test_skipped_keys_are_named_and_counted(importer: Importer, valkey: Server) -> None:
    for command in ["SET k v", "RPUSH l\x1b v", "RPUSH l v", "ZADD z 1 v"]:
        call(valkey, *command.split())
    call(valkey, "XADD", "x", "*", "f", "v")
    call(valkey, "MSET", "", "v", "k" * 4097, "v")
    call(valkey, "SETRANGE", "string", 16 * MIB, "v")
    call(valkey, "HSET", "hash", "f", bytes(16 * MIB))
    report = importer.report(valkey.url, code=3)
    expected = {"key_length": 2, "list": 2, "oversized": 2, "stream": 1, "zset": 1}
    assert (report["stored"], report["skipped"], report["stopped"]) == (1, expected, False)
    assert {"string", "hash", "l"} < {problem["key"] for problem in report["problems"]}
    text = importer.text(valkey.url, code=3)
    assert "stored 1 of 9 keys" in text
    assert "8 skipped (key_length: 2, list: 2," in text
    assert "key l\\u{1b}: list values are not supported" in text
    assert importer.report(valkey.url, "--strict", code=3)["stopped"]


def test_flags_select_keys_and_a_note_names_data_that_is_not_copied(
    importer: Importer, valkey: Server, gateway: Server
) -> None:
    call(valkey, "SET", "a0", "v")
    call(valkey, "MSET", "a", "v", "b", "v", db=3)
    call(valkey, "HSETEX", "h", "EX", 9000, "FIELDS", 1, "f", "v", db=3)
    call(valkey, "RPUSH", "jobs", "job")
    flags = ["--redis-match", "a*", "--prefix", "p:", "--ttl", "1h"]
    assert "--allow-no-expiry" in importer.text(f"{valkey.url}/3", *flags, code=2)
    assert call(gateway, "KEYS", "*") == []
    note = importer.report(f"{valkey.url}/3", *flags, "--allow-no-expiry")["note"]
    assert "commands that the gateway lacks: HSETEX, RPUSH;" in note
    assert note.endswith("these have keys: 0")
    assert call(gateway, "KEYS", "*") == [b"p:a"]
    assert 0 < call(gateway, "TTL", "p:a") <= 3600
    assert "the input has no keys" in importer.text(f"{valkey.url}/1")
    assert "SELECT failed" in importer.text(f"{valkey.url}/99", code=3)


def test_passwords_and_acl_users_work(importer: Importer, valkey: Server) -> None:
    address = f"{HOST}:{valkey.port}"
    call(valkey, "MSET", "a", "v", "b", "v")
    call(valkey, "HSET", "ah", "f", "v")
    call(valkey, "ACL", "SETUSER", "reader", "on", f">{PASSWORD}", "~*", *RIGHTS)
    call(valkey, "ACL", "SETUSER", "limited", "on", f">{PASSWORD}", "~a*", *RIGHTS, "-hgetall")
    call(valkey, "CONFIG", "SET", "requirepass", PASSWORD)
    assert "requires a password" in importer.text(valkey.url, code=3)
    assert "refused the user or" in importer.text(valkey.url, code=3, REDISCLI_AUTH=SECRET)
    assert "stored 3 of" in importer.text(f"redis://:{PASSWORD}@{address}", RUST_LOG="trace")
    for url in [valkey.url, f"redis://reader@{address}"]:
        assert importer.report(url, REDISCLI_AUTH=PASSWORD)["stored"] == 3
    report = importer.report(f"redis://limited:{PASSWORD}@{address}", code=3)
    assert (report["stored"], report["skipped"]) == (1, {"unreadable": 2})


def test_no_error_shows_the_password(importer: Importer, tmp_path: Path) -> None:
    # The error for an unknown command quotes its arguments.
    with run_valkey(tmp_path, "--rename-command", "AUTH", "LOGIN") as valkey:
        url = f"redis://:{PASSWORD}@{HOST}:{valkey.port}"
        assert "refused the user or" in importer.text(url, code=3)
        for invalid in [f"x{url}", f"{url}x", f"{url}/x", f"{valkey.url}?password={SECRET}"]:
            assert "invalid Redis URL" in importer.text(invalid, code=2)
        assert "do not apply" in importer.text(url, "--resume", tmp_path / "state", code=2)
        assert "unexpected argument" in importer.text("from", url, code=2)
        assert "error" in importer.report("from", url, code=2)
        valkey.process.kill()
        valkey.process.wait(PATIENCE)
        assert "cannot connect" in importer.text(url, code=3)


def nameless_certificate(directory: Path, certs: Path) -> list[str]:
    """Issues a certificate as Redis's own script does, and returns the settings that use it."""
    cert, key = str(directory / "nameless.pem"), str(directory / "nameless.key")
    issuer = ["-CA", str(certs / "ca.pem"), "-CAkey", str(certs / "ca.key")]
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=Server-only -addext"
    execute([*request.split(), "basicConstraints=CA:FALSE", *issuer, "-out", cert, "-keyout", key])
    return ["tls-cert-file", cert, "tls-key-file", key]


def test_tls_verifies_the_server(importer: Importer, tmp_path: Path) -> None:
    certs = importer.cluster.root / "certs"
    ca = ["--redis-ca", certs / "ca.pem"]
    identity = ["--redis-cert", certs / "admin.pem", "--redis-key", certs / "admin.key"]
    with ExitStack() as stack:
        port = reserve_port(stack)
        flags = ["--tls-port", port, "--tls-ca-cert-file", certs / "ca.pem"]
        flags += ["--tls-cert-file", certs / "node-1.pem", "--tls-key-file", certs / "node-1.key"]
        valkey = stack.enter_context(run_valkey(tmp_path, *flags))
        call(valkey, "SET", "k", bytes(MIB))
        url = f"rediss://{HOST}:{port}"
        assert importer.report(url, *ca, *identity)["bytes"] == MIB
        assert "invalid peer certificate" in importer.text(url, *identity, code=3)
        other_name = ["--redis-server-name", "other.test"]
        assert "--redis-any-name" in importer.text(url, *ca, *identity, *other_name, code=3)
        # This certificate names no host.
        call(valkey, "CONFIG", "SET", *nameless_certificate(tmp_path, certs))
        assert "not valid for name" in importer.text(url, *ca, *identity, code=3)
        assert importer.report(url, *ca, *identity, "--redis-any-name")["stored"] == 1
        other_ca = ["--redis-ca", certs / "admin.pem", "--redis-any-name"]
        assert "UnknownIssuer" in importer.text(url, *other_ca, *identity, code=3)
        call(valkey, "CONFIG", "SET", *(str(flag).removeprefix("--") for flag in flags[-4:]))
        assert "--redis-cert" in importer.text(url, *ca, code=3)
        assert "rediss://" in importer.text(f"redis://{HOST}:{port}", code=3)
        assert "require a rediss://" in importer.text(valkey.url, *ca, code=2)
        if sys.platform == "linux":
            assert importer.report(url, *identity, SSL_CERT_FILE=str(ca[1]))["stored"] == 1


@pytest.mark.parametrize("protocol", ["TLSv1.2", "TLSv1.3"])
def test_any_name_accepts_version_1_and_self_signed_certificates(
    importer: Importer, tmp_path: Path, protocol: str
) -> None:
    def openssl(arguments: str) -> None:
        execute(["openssl", *arguments.replace("@", f"{tmp_path}/").split()])

    new = "req -newkey rsa:2048 -nodes -subj /CN=cache"
    openssl(f"{new} -x509 -keyout @own.key -out @own.pem")
    openssl(f"{new} -x509 -keyout @other.key -out @other.pem")
    openssl(f"{new} -keyout @v1.key -out @v1.csr -subj /CN=server")
    openssl("x509 -req -in @v1.csr -CA @own.pem -CAkey @own.key -out @v1.pem")
    for name in ["own", "v1"]:
        with ExitStack() as stack:
            port = reserve_port(stack)
            flags = ["--tls-port", port, "--tls-auth-clients", "no", "--tls-protocols", protocol]
            flags += ["--tls-cert-file", tmp_path / f"{name}.pem"]
            flags += ["--tls-key-file", tmp_path / f"{name}.key"]
            call(stack.enter_context(run_valkey(tmp_path, *flags)), "SET", "k", "v")
            args = [f"rediss://{HOST}:{port}", "--redis-any-name", "--redis-ca"]
            assert importer.report(*args, tmp_path / "own.pem")["stored"] == 1
            assert "invalid peer" in importer.text(*args, tmp_path / "other.pem", code=3)


@pytest.mark.parametrize(
    "limit", [("maxmemory-clients", "5%"), ("client-output-buffer-limit", "normal 8mb 0 0")]
)
def test_a_limit_on_client_buffers_slows_the_import_but_skips_no_key(
    importer: Importer, valkey: Server, limit: tuple[str, str]
) -> None:
    call(valkey, "EVAL", "for i = 1, 600 do redis.call('set', i, ('x'):rep(60000)) end", 0)
    call(valkey, "CONFIG", "SET", "maxmemory", "256mb", *limit)
    report = importer.report(valkey.url)
    assert (report["stored"], report["warnings"]) == (600, [])
    before = call(valkey, "INFO", "stats")["total_connections_received"]
    assert importer.report(valkey.url, "--redis-buffer", "1MiB")["stored"] == 600
    assert call(valkey, "INFO", "stats")["total_connections_received"] == before + 2


def test_an_acl_without_strlen_stops_the_import_with_the_reason(
    importer: Importer, valkey: Server
) -> None:
    call(valkey, "SET", "k", "v")
    call(valkey, "ACL", "SETUSER", "default", "-strlen")
    assert "STRLEN failed: NOPERM" in importer.text(valkey.url, code=3)


def test_a_cluster_node_needs_a_flag_even_without_info(importer: Importer, tmp_path: Path) -> None:
    with ExitStack() as stack:
        flags = ["--cluster-enabled", "yes", "--cluster-port", reserve_port(stack)]
        valkey = stack.enter_context(run_valkey(tmp_path, *flags))
        call(valkey, "CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_for("the slots", lambda: b"cluster_state:ok" in call(valkey, "CLUSTER", "INFO"))
        for key in "abc":
            call(valkey, "SET", key, "v")
        for right in ["+info", "-info"]:
            call(valkey, "ACL", "SETUSER", "default", right)
            assert "--redis-shard" in importer.text(valkey.url, code=3)
        assert importer.report(valkey.url, "--redis-shard")["stored"] == 3


def test_a_cluster_replica_is_refused(importer: Importer, tmp_path: Path) -> None:
    with ExitStack() as stack:
        servers, bus = [], 0
        for name in ("replica", "primary"):
            bus = reserve_port(stack)
            flags = ["--cluster-enabled", "yes", "--cluster-port", bus]
            flags += ["--cluster-config-file", f"{name}.conf"]
            servers.append(stack.enter_context(run_valkey(tmp_path, *flags)))
        replica, primary = servers
        call(replica, "CLUSTER", "MEET", HOST, primary.port, bus)
        primary_id = call(primary, "CLUSTER", "MYID")
        wait_for("the primary", lambda: primary_id in call(replica, "CLUSTER", "NODES"))
        call(replica, "CLUSTER", "REPLICATE", primary_id)
        for right in ["+info", "-info"]:
            call(replica, "ACL", "SETUSER", "default", right)
            assert "is a replica in a" in importer.text(replica.url, "--redis-shard", code=3)


def fill(server: Server, policy: str) -> int:
    """Writes strings and hashes beyond the server's memory limit, and returns the keys left."""
    # A command's first use allocates memory, which must not evict a key after the count below.
    call(server, "DBSIZE")
    call(server, "CONFIG", "SET", "maxmemory", "30mb")
    call(server, "CONFIG", "SET", "maxmemory-policy", policy)
    with server.client(protocol=2) as client, suppress(redis.OutOfMemoryError):
        for number in range(600):
            client.hset(f"h{number}", mapping=dict.fromkeys(range(200), os.urandom(100)))
            client.set(f"k{number}", os.urandom(50_000))
    return int(call(server, "DBSIZE"))


@pytest.mark.parametrize("program", ["redis-server-6.2", "redis-server-7.0", "redis-server-8.8"])
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_a_full_server_loses_no_key(
    importer: Importer, tmp_path: Path, program: str, policy: str
) -> None:
    with run_valkey(tmp_path, program=program) as source:
        if policy != "noeviction" and program != "redis-server-6.2":
            # The first use of each command costs these servers 25 KB, from any client.
            keys = fill(source, policy)
            first = importer.report(source.url, code=None)
            # Connecting costs up to 45 KB before the import can read the count of evictions.
            assert keys - first["stored"] - 3 <= first["evicted"] < keys / 50
        keys = fill(source, policy)
        report = importer.report(source.url)
        assert (report["stored"], report["evicted"], call(source, "DBSIZE")) == (keys, 0, keys)


def test_evictions_during_the_import_fail_it(importer: Importer, valkey: Server) -> None:
    fill(valkey, "allkeys-random")
    with repeating([lambda: call(valkey, "SET", os.urandom(8).hex(), bytes(50_000))]):
        report = importer.report(valkey.url, code=3)
    assert report["evicted"] > 0
    assert any("Redis evicted" in warning for warning in report["warnings"])


def test_a_siblings_bucket_and_a_stale_replica_are_refused(
    importer: Importer, cluster: Cluster, valkey: Server
) -> None:
    siblings = Importer(cluster, create_bucket(cluster, "siblings"))
    assert "strong or lww" in siblings.text(valkey.url, code=2)
    with ExitStack() as stack:
        call(valkey, "REPLICAOF", HOST, reserve_port(stack))
        assert "not in sync" in importer.text(valkey.url, code=3)


def test_a_connection_that_is_lost_during_the_scan_fails_the_import(
    importer: Importer, valkey: Server
) -> None:
    # Valkey buffers this whole reply before it sends any. One long string can evade the limit.
    call(valkey, "HSET", "k", *(b"%01000d" % number for number in range(4000)))
    call(valkey, "CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0")
    text = importer.text(valkey.url, code=3)
    assert "stopped early" in text
    assert "run the import again" in text


@pytest.mark.skipif(sys.platform != "linux", reason="the unit of ru_maxrss differs")
def test_memory_is_bounded_in_the_import_and_in_valkey(cluster: Cluster, valkey: Server) -> None:
    importer = Importer(cluster, create_bucket(cluster, "lww"))

    def measure(url: str) -> Any:
        command = [sys.executable, "-c", PEAK_KIB, *importer.command(url, "--json")]
        report, peak_kib = execute(command, importer.env()).stdout.splitlines()
        assert int(peak_kib) << 10 < 200 * MIB
        return json.loads(report)

    for number in range(256):
        call(valkey, "HSET", "huge", number, bytes(MIB))
    assert measure(valkey.url)["skipped"] == {"oversized": 1}
    call(valkey, "DEL", "huge")
    for number in range(256):
        call(valkey, "SETRANGE", number, MIB - 1, "v")
    call(valkey, "CONFIG", "SET", "client-output-buffer-limit", "normal 64mb 0 0")
    assert measure(valkey.url)["bytes"] == 256 * MIB
