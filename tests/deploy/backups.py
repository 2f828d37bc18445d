"""A real S3 server on loopback, and clusters to back up and compare."""

from __future__ import annotations

import hashlib
import hmac
import http.client
import json
import re
import select
import socket
import socketserver
import ssl
import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import urlencode

import annulet
import annulet.sync

from harness import (
    PATIENCE,
    Cluster,
    check_no_refusals,
    execute,
    lay_out,
    reserve_port,
    running,
    substitute,
    wait_for,
)

MIB = 1 << 20
KEY_ID = "backup-test"
SECRET = "secret-of-the-backup-test"
KEYS = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}


@dataclass
class S3:
    port: int
    tls: ssl.SSLContext | None = None

    @property
    def endpoint(self):
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.port}"

    def request(self, method, path, body=b"", query=""):
        """Sends a request with a version 4 signature, and returns the status and the body."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/us-east-1/s3/aws4_request"
        digest = hashlib.sha256(body).hexdigest()
        headers = {
            "host": f"127.0.0.1:{self.port}",
            "x-amz-content-sha256": digest,
            "x-amz-date": now,
        }
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        canonical = "\n".join([method, path, query, lines, ";".join(headers), digest])
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
        key = f"AWS4{SECRET}".encode()
        for part in [*scope.split("/"), text]:
            key = hmac.digest(key, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={KEY_ID}/{scope}, "
            f"SignedHeaders={';'.join(headers)}, Signature={key.hex()}"
        )
        if self.tls:
            connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=self.tls)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", self.port)
        with closing(connection):
            connection.request(method, f"{path}?{query}", body, headers)
            response = connection.getresponse()
            return response.status, response.read()

    def files(self, prefix):
        query = urlencode({"prefix": f"{prefix}/"})
        status, body = self.request("GET", "/backups", query=query)
        assert status == 200 and b"<IsTruncated>false" in body, body
        return re.findall(f"<Key>{prefix}/(.*?)</Key>", body.decode())


@contextmanager
def minio(program, root, certs=None, host="127.0.0.1"):
    """Starts MinIO with the bucket `backups`. With `certs`, it serves TLS as the peer `s3`."""
    (root / "certs").mkdir(parents=True)
    ports = ExitStack()
    s3 = S3(reserve_port(ports))
    if certs:
        (root / "certs/public.crt").write_bytes((certs / "s3.pem").read_bytes())
        (root / "certs/private.key").write_bytes((certs / "s3.key").read_bytes())
        s3.tls = ssl.create_default_context(cafile=certs / "ca.pem")
    env = {
        "HOME": str(root),
        "MINIO_ROOT_USER": KEY_ID,
        "MINIO_ROOT_PASSWORD": SECRET,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
    }
    command = [program, "server", str(root / "data"), "--certs-dir", str(root / "certs")]
    command += ["--address", f"{host}:{s3.port}"]
    with ports, running(command, root / "log", env) as process:

        def created():
            assert process.poll() is None, (root / "log.err").read_text()
            with suppress(ConnectionError):
                return s3.request("PUT", "/backups")[0] == 200

        wait_for("MinIO", created)
        yield s3


@contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@contextmanager
def stalling_proxy(s3, limit):
    """Forwards `limit` bytes and then nothing. Yields its URL and an event for the stall."""
    stalled = threading.Event()
    forwarded = []

    class Forward(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", s3.port)) as upstream, suppress(OSError):
                peers = {self.request: upstream, upstream: self.request}
                while ready := select.select(list(peers), [], [], PATIENCE)[0]:
                    if not (data := ready[0].recv(MIB)):
                        return
                    forwarded.append(len(data))
                    if sum(forwarded) > limit:
                        stalled.set()
                    else:
                        peers[ready[0]].sendall(data)

    with serving(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward)) as url:
        yield url, stalled


@contextmanager
def cluster(build, root, nodes, value_bytes_max=None):
    lay_out(build, root, nodes, partitions=64)
    if value_bytes_max:
        line = f"value_bytes_max = {value_bytes_max}\n"
        substitute(root / "cluster.toml", r"(?m)^value_bytes_max = .*\n", "")
        substitute(root / "cluster.toml", r"\A", line)
        for config in root.glob("node-*/server.toml"):
            substitute(config, r"\Z", f"message_bytes = {9 * value_bytes_max}\n")
    with Cluster(build, root) as started:
        started.start(*started.addresses)
        yield started
    for log in root.glob("node-*/server.err"):
        check_no_refusals(log.read_text())


def connect(nodes):
    return annulet.sync.connect(profile=nodes.profile, timeout=PATIENCE)


def contents(nodes):
    """Every bucket's policy, and every key's siblings and expiry."""
    found = {}
    with connect(nodes) as client:
        for policy in nodes.cli("bucket", "list")["buckets"]:
            for field in ("number", "keys", "bytes", "headers"):
                del policy[field]
            entries = {}
            for entry in client.bucket(policy["name"]).scan_entries():
                digests = sorted(hashlib.sha256(value).digest() for value in entry.siblings)
                entries[entry.key] = (digests, entry.expires_at)
            found[policy["name"]] = (policy, entries)
    return found


def environment(nodes, variables):
    """No AWS setting or proxy of the user may send a request anywhere else."""
    inherited = nodes.build.env(nodes.profile).items()
    return {k: v for k, v in inherited if not re.match(r"(?i)aws_|\w+_proxy$", k)} | variables


def run(nodes, *args, endpoint=None, variables=KEYS, code=0):
    """Returns the command's JSON result or error."""
    flags = ["--s3-endpoint", endpoint] if endpoint else []
    command = nodes.build.command("--json", *args, *flags)
    done = execute(command, environment(nodes, variables), code)
    for name in ("AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"):
        assert variables.get(name, SECRET) not in done.stdout + done.stderr
    return json.loads(done.stderr)["error"] if code else json.loads(done.stdout)


def kill_midway(nodes, s3, limit, *args):
    """Sends SIGKILL to a command once it has exchanged `limit` bytes with S3."""
    with stalling_proxy(s3, limit) as (url, stalled):
        command = nodes.build.command(*args, "--s3-endpoint", url, "--parallel", 1)
        log = nodes.root / "killed"
        with running(command, log, environment(nodes, KEYS)) as process:
            wait_for("the stall", lambda: stalled.is_set() or process.poll() is not None)
            assert process.poll() is None, log.with_suffix(".err").read_text()
