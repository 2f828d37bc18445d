"""Runs every CLI command against real nodes, and records the names that appear in the results.

The tour checks exit codes and effects too, so it also tests a CLI against another version's nodes.
"""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import stored
from harness import (
    GATEWAY_ENV,
    NODES,
    PATIENCE,
    TOKEN,
    Build,
    Cluster,
    await_output,
    lay_out,
    running,
    substitute,
    wait_for,
)

GROUPS = {"bucket", "cert", "cluster", "node"}
# The keys of these objects are data, not field names.
MAPS = {"errors_by_kind", "first_errors"}


def fields(value: Any, path: str = "") -> Iterator[str]:
    """The paths of all fields of a JSON value, such as `members[].id`."""
    if isinstance(value, list):
        for item in value:
            yield from fields(item, f"{path}[]")
    elif isinstance(value, dict):
        for name, item in value.items():
            inner = f"{path}.{name}".lstrip(".")
            yield inner
            if name not in MAPS:
                yield from fields(item, inner)


class Tour:
    def __init__(self, client: Build, server: Build, work: Path) -> None:
        self.client, self.server, self.work = client, server, work
        self.profile: Path | None = None
        self.names: dict[str, set[str]] = {"json": set(), "metrics": set(), "routes": set()}

    def record(self, command: str, printed: Any) -> None:
        for path in (path for line in printed for path in fields(line)):
            # Other commands embed a plan, in which some arrays are empty by chance.
            embedded = path.removeprefix("plan.")
            self.names["json"].add(f"{command if embedded == path else 'cluster plan'}: {embedded}")

    def cli(self, line: str, *more: object, code: int | None = 0) -> Any:
        """Runs a command, records its fields, and returns its last line of output."""
        words = line.split()
        done = self.client.run("--json", *words, *more, profile=self.profile, code=code)
        printed = [json.loads(text) for text in done.stdout.splitlines()]
        self.record(" ".join(words[: 2 if words[0] in GROUPS else 1]), printed)
        errors = [text for text in done.stderr.splitlines() if text.startswith('{"error"')]
        self.record("(stderr)", map(json.loads, errors))
        return printed[-1] if printed else None

    def run(self, routes: set[str]) -> dict[str, set[str]]:
        """Runs the whole tour. `routes` are the HTTP paths to probe."""
        self.certificates()
        self.stored_cluster(routes)
        root = self.work / "tour"
        self.record("dev", lay_out(self.server, root, nodes=4, partitions=8))
        with Cluster(self.server, root) as cluster:
            self.profile = cluster.profile
            self.record("serve", cluster.start(*NODES, 4))
            counters = self.client.script("workload.py", "statistics", cluster.profile)
            self.names["statistics"] = set(counters.split())
            self.buckets()
            self.keys()
            self.counters()
            self.gateway()
            self.ui()
            self.backups()
            self.setup(root / "certs")
            self.transfers()
            self.loads()
            self.outage(cluster)
        self.membership()
        self.repair()
        self.quarantine()
        self.auto_remove()
        self.moving_bucket()
        return self.names

    def certificates(self) -> None:
        for line in ["ca", "peer p --host 127.0.0.1", "admin a", "client c"]:
            self.cli(f"cert {line} --dir", self.work / "certs")

    def stored_cluster(self, routes: set[str]) -> None:
        """Nodes 1 and 2 have hints for node 3, which stays down."""
        stored.unpack(stored.checked_in("0.1.0"), self.work / "stored")
        with Cluster(self.server, self.work / "stored") as cluster:
            self.profile = cluster.profile
            # Node 1 rejects writes and closes idle connections, so that it has these metrics.
            config = cluster.config(1)
            substitute(config, r"disk_reserve_bytes = \d+", f"disk_reserve_bytes = {1 << 60}")
            substitute(config, r"\[limits\]", "[limits]\nidle_ms = 1000")
            cluster.start(1, 2)
            with closing(cluster.connection(1)) as idle:
                idle.connect()
                for path in routes:
                    self.names["routes"] |= set(probe(cluster, path))
                wait_for("metrics with labels", lambda: self.scrape(cluster))

    def hints(self, field: str) -> bool:
        return any(member[field] for member in self.cli("cluster hints")["members"])

    def has_worker_error(self) -> bool:
        return any(worker["last_error"] for worker in self.cli("cluster workers")["workers"])

    def buckets(self) -> None:
        self.cli("bucket create strong --mode strong")
        self.cli("bucket create siblings --mode siblings")
        self.cli("bucket create single --mode lww --replicas 1")
        self.cli("bucket create brief --mode lww")
        self.cli("bucket set brief --read one")
        assert self.cli("bucket show brief")["read_level"] == "one"
        self.cli("bucket set default --max-bytes 1GiB --evict --grace 7d")
        assert self.cli("bucket show default")["evict"]
        self.cli("bucket delete brief --yes")
        move = "bucket move siblings --replicas"
        assert self.cli(f"{move} 2")["status"]["phase"] == "done"
        assert self.cli(f"{move} 3")["plan"]["regions"]
        assert self.cli("bucket erase")["status"]["phase"] == "done"
        self.cli("bucket show brief", code=1)
        listed = {bucket["name"] for bucket in self.cli("bucket list")["buckets"]}
        assert listed == {"default", "strong", "siblings", "single"}

    def keys(self) -> None:
        version = self.cli("put a 1")["version"]
        assert self.cli("get a")["version"] == version
        assert self.cli("watch a --count 1")["version"] == version
        assert self.cli("touch a --ttl 1h")["found"]
        self.cli("mput b=2 c=3")
        self.cli("mget b missing", code=1)
        self.cli("delete c")
        self.cli("exists c", code=1)
        self.cli("scan")
        version = self.cli("cas lock 1 --if-absent --bucket strong")["version"]
        self.cli("cas lock 2 --bucket strong --if-version", version)
        self.cli("cas lock 3 --bucket strong --if-version", version, code=1)
        self.cli("put a 1 --bucket missing", code=2)

    def counters(self) -> None:
        assert self.cli("increment count:1 2 --bucket strong")["value"] == 2
        self.cli("mput --bucket single x:1=1 y:1=1")
        assert len(self.cli("scan --bucket single --prefix x:")["entries"]) == 1
        assert self.cli("delete-prefix x: --bucket single --yes")["deleted"] == 1
        assert self.cli("clear --bucket single --yes")["deleted"] == 1
        if self.client.has_command("delete-group"):
            self.cli("bucket create erased --mode lww --group-by /")
            assert self.cli("delete-group a --bucket erased --yes")["deleted"] == 0
            self.cli("bucket delete erased --yes")

    def gateway(self) -> None:
        """Records the JSON fields of its responses too, as those of `(response)`."""
        command = self.client.command("--json", "gateway", "--listen", "127.0.0.1:0")
        command += ["--redis", "127.0.0.1:0", "--db", "0=strong"]
        log = self.work / "gateway"
        with running(command, log, self.client.env(self.profile) | GATEWAY_ENV) as process:
            headers = {"Authorization": f"Bearer {TOKEN}"}
            printed = await_output(process, log, '"url"')
            with closing(HTTPConnection(printed[0]["url"].removeprefix("http://"))) as caller:
                for path in ["/healthz", "/v1/kv/default", "/v1/kv/default/missing"]:
                    caller.request("GET", path, headers=headers)
                    printed.append({"(response)": json.load(caller.getresponse())})
                send_refused_command(printed[0]["redis_url"])

                def counted() -> str | None:
                    """The gateway counts a command after it has sent the reply."""
                    caller.request("GET", "/metrics", headers=headers)
                    text = caller.getresponse().read().decode()
                    return text if "redis_refusals_total{" in text else None

                self.record_metrics(wait_for("the refusal to be counted", counted))
            self.record("gateway", printed)

    def ui(self) -> None:
        """Its HTTP routes are private to its page, so only its output is recorded."""
        command = self.client.command("--json", "ui", "--listen", "127.0.0.1:0")
        log = self.work / "ui"
        with running(command, log, self.client.env(self.profile)) as process:
            self.record("ui", await_output(process, log, '"url"'))

    def backups(self) -> None:
        backup = self.work / "backup"
        self.cli("backup --bucket default", backup)
        verified = self.client.run("--json", "backup", "verify", backup)
        self.record("backup verify", [json.loads(verified.stdout)])
        assert self.cli("restore --bucket default --as restored", backup)["keys"] == 2
        root = self.work / "backups"
        self.cli("backup --shard 0/1", root / "full")
        self.cli("backup --full-every 1d", root / "differential")
        for command, flags in [("list", []), ("prune", ["--keep", "1d"])]:
            done = self.client.run("--json", "backup", command, root, *flags)
            self.record(f"backup {command}", [json.loads(done.stdout)])

    def setup(self, certs: Path) -> None:
        """Commands that prepare files, and revocation."""
        self.cli("init kv-1.example.net --dir", self.work / "init")
        assert self.cli("cluster found")["nodes"] == 4
        self.cli("cert client revoked --seed 127.0.0.1:1 --dir", certs)
        self.cli("cert revoke", certs / "revoked.pem")
        wait_for("the revocation", lambda: self.cli("cert revoked"))

    def transfers(self) -> None:
        exported = self.work / "export.jsonl"
        assert self.cli("export", exported)["entries"] == 2
        with exported.open("a") as rows:
            rows.write("not JSON\n")
        assert self.cli("import --bucket siblings", exported, code=3)["stored"] == 2
        # A key that cannot be a file name, and a file name that cannot be stored.
        self.cli("put ../outside 1")
        self.cli("export --format folder", self.work / "files", code=3)
        with (self.work / "files/oversized").open("wb") as oversized:
            oversized.truncate(17 << 20)
        self.cli("import --bucket siblings", self.work / "files", code=3)

    def loads(self) -> None:
        self.cli("bench --workload put --seconds 0.1 --warmup 0 --keys 10 --timeout 30", code=None)
        assert self.cli("check --bucket strong --seconds 200ms --timeout 30")["linearizable"]

    def membership(self) -> None:
        """Uses a cluster of its own and waits for no rebalance, because each one takes seconds."""
        lay_out(self.server, self.work / "membership", nodes=4, partitions=8)
        with Cluster(self.server, self.work / "membership") as cluster:
            self.profile = cluster.profile
            cluster.start(*NODES, 4)
            first, second, third, fourth = cluster.addresses.values()
            self.cli("node join", fourth)
            assert self.cli("cluster set --regions default,eu")["allowed_regions"]
            plan = self.cli("cluster plan --join zone:100 --leave", first)
            assert plan["transfers"]
            assert plan["unused"]
            self.cli("node capacity", first, 2)
            assert self.cli("cluster apply --capacity", f"{second}=3")["done"]
            assert self.cli("cluster set --list-length 4")["done"]
            self.cli("node replace", third, fourth)

            def applied() -> bool:
                members = self.cli("cluster status")["members"]
                active = {m["address"]: m for m in members if m["membership"] == "active"}
                return third not in active and active[second]["capacity"] == 3

            wait_for("the changes to show", applied)

    def auto_remove(self) -> None:
        """Node 2 has a full disk and node 3 is down, so that the summary's lists have entries."""
        lay_out(self.server, self.work / "auto-remove", partitions=8)
        with Cluster(self.server, self.work / "auto-remove") as cluster:
            self.profile = cluster.profile
            full = f"disk_reserve_bytes = {1 << 60}"
            substitute(cluster.config(2), r"disk_reserve_bytes = \d+", full)
            cluster.start(*NODES)
            assert self.cli("cluster set --auto-remove-after 10s")["auto_remove"]["after_ms"]
            self.cli("node maintenance", cluster.addresses[1], "on")
            cluster.kill(3)
            wait_for("a refusal", lambda: self.cli("cluster status")["auto_remove"]["holds"])
            summary = self.cli("cluster status --summary")
            assert summary["down"]
            assert summary["problems"]

    def repair(self) -> None:
        """Ends with a tombstone that cannot be purged, because a replica is down."""
        lay_out(self.server, self.work / "repair", partitions=8)
        with Cluster(self.server, self.work / "repair") as cluster:
            self.profile = cluster.profile
            for node in NODES:
                substitute(cluster.config(node), r"\[limits\]", "[limits]\nrepair_ms = 200")
            cluster.start(*NODES)
            assert self.cli("bucket set default --grace 10s")["grace_ms"] == 10_000
            assert self.cli("cluster repair --wait")["ranges"]
            assert self.cli("cluster status")["members"][0]["repair"]["lags"]
            self.cli("node compact", cluster.addresses[1])
            cluster.stop(3)
            self.cli("delete delayed")
            wait_for("a purge delay", lambda: self.cli("cluster status")["purge_delays"])
            wait_for("a worker's error", self.has_worker_error)

    def quarantine(self) -> None:
        """The fixture has quarantined hints in bucket `late`, on nodes 1 and 2."""
        stored.unpack(stored.checked_in("0.2.0"), self.work / "quarantine")
        with Cluster(self.server, self.work / "quarantine") as cluster:
            self.profile = cluster.profile
            cluster.start(*NODES)
            wait_for("quarantine", lambda: self.hints("aside_listed"))
            self.cli("cluster hints --apply")
            self.cli("cluster trust-clocks --yes")
            self.cli("top --duration 1ms")

    def moving_bucket(self) -> None:
        """The fixture has two regions and a cache. Its move and its level wait for node 4."""
        stored.unpack(stored.checked_in("0.5.0") / "move", self.work / "move")
        with Cluster(self.server, self.work / "move") as cluster:
            self.profile = cluster.profile
            cluster.start(*NODES)
            assert self.cli("cluster status")["bucket_moves"]

            def has_series() -> bool:
                self.record_metrics(cluster.request(1, "GET", "/metrics")[2].decode())
                wanted = {"annulet_bucket_used_bytes", "annulet_region_lag_seconds"}
                return wanted <= self.names["metrics"]

            wait_for("the metrics of buckets and regions", has_series)

    def outage(self, cluster: Cluster) -> None:
        cluster.kill(4)
        self.cli("mput", *(f"hinted-{n}=1" for n in range(64)))
        wait_for("pending hints", lambda: self.hints("waiting"))
        assert self.cli("node safe-to-stop", cluster.addresses[1], code=1)["reasons"]
        assert self.cli("health", cluster.addresses[1])["ready"]
        assert self.cli("node prepare-stop --max-wait 1s", cluster.addresses[1], code=1)
        self.cli("node leave", cluster.addresses[4])

        def blocked() -> bool:
            status = self.cli("cluster status")
            return bool(status["moves"] and status["held_up"] and status["held_up"]["buckets"])

        wait_for("a blocked rebalance", blocked)
        cluster.kill(2, 3)
        self.cli("mget a --timeout 200ms", code=3)
        self.cli("mput a=1 --timeout 200ms", code=3)
        assert self.cli("cluster status")["unavailable"]["changes"]
        preview = self.cli("cluster recover --accept-loss", cluster.addresses[4], code=2)
        assert preview["recovery"]["result"] == "possible"
        assert self.cli("cluster recover --yes")["result"] == "done"

    def scrape(self, cluster: Cluster) -> bool:
        """Records the metrics. A metric with labels shows them only after its first event."""
        self.cli("put a 1 --timeout 200ms", code=3)
        self.record_metrics(cluster.request(1, "GET", "/metrics")[2].decode())
        found = self.names["metrics"]
        return all(any(f"{{{label}}}" in name for name in found) for label in ["kind", "why"])

    def record_metrics(self, text: str) -> None:
        found = self.names["metrics"]
        found |= {" ".join(pair) for pair in re.findall(r"(?m)^# TYPE (\S+) (\S+)$", text)}
        for name, labels in re.findall(r"(?m)^(\w+)(?:\{(.*)\})? ", text):
            found.add(name)
            for label, value in re.findall(r'(\w+)="([^"]*)"', labels):
                found.add(f"{name}{{{label}}}")
                if label == "endpoint" and value != "unknown":
                    found.add(f'{name}{{{label}="{value}"}}')


def send_refused_command(redis_url: str) -> None:
    """The metric of refusals has labels, so it appears only after the first one."""
    address = ("127.0.0.1", int(redis_url.rpartition(":")[2]))
    with socket.create_connection(address, PATIENCE) as connection, connection.makefile() as lines:
        connection.sendall(f"AUTH {TOKEN}\r\n".encode())
        assert lines.readline().startswith("+OK")
        connection.sendall(b"XADD stream * field value\r\n")
        assert lines.readline().startswith("-")


def probe(cluster: Cluster, path: str) -> Iterator[str]:
    """The methods of a route, and the media type and JSON fields of its answer to GET."""
    status, headers, _ = cluster.request(1, "OPTIONS", path)
    if status == 404:
        return
    for method in headers["Allow"].replace(",", " ").split():
        yield f"{method} {path}"
        if method == "GET":
            _, answer, body = cluster.request(1, method, path)
            yield f"GET {path} {answer.get_content_type()}"
            if answer.get_content_type() == "application/json":
                yield from (f"GET {path}: {field}" for field in fields(json.loads(body)))
