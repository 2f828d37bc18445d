"""The guarantees and the differences in docs/reference/redis.md."""

from __future__ import annotations

import re
import signal
import socket
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness import NODES, ROOT, Cluster, wait_for
from load import await_increase, repeating
from sequences import FAR_SECONDS
from servers import HOST, Server, create_bucket, run_gateway
from wire import Reply, connect

MIB = 1 << 20


def run(server: Server, *lines: str) -> list[Any]:
    """Sends a pipeline on a new connection, and returns the replies without their types."""
    with connect(server) as pipeline:
        return [content(reply) for reply in pipeline([line.split(" ") for line in lines])]


def content(reply: Reply) -> Any:
    return [content(item) for item in reply[1]] if isinstance(reply[1], list) else reply[1]


def await_metric(gateway: Server, series: str, expected: int) -> None:
    wait_for(series, lambda: gateway.metric(series) == expected)


def test_the_manual_names_every_command(gateway: Server) -> None:
    page = (ROOT / "docs/reference/redis.md").read_text()
    [names] = run(gateway, "COMMAND LIST")
    assert "hset" in names
    assert {name.upper() for name in names} <= set(re.findall(r"`([A-Z_]+)", page))


def test_native_clients_share_strings(cluster: Cluster, bucket: str, gateway: Server) -> None:
    cluster.cli("put", "--bucket", bucket, "k", "41")
    assert run(gateway, "INCR k", "APPEND k !") == ["42", "3"]
    assert b64decode(cluster.cli("get", "--bucket", bucket, "k")["value"]) == b"42!"


@pytest.mark.parametrize("mode", ["strong", "lww"])
def test_a_buckets_default_ttl_is_not_applied(cluster: Cluster, mode: str) -> None:
    bucket = create_bucket(cluster, mode)
    cluster.cli("bucket", "set", bucket, "--ttl", "1h")
    with run_gateway(cluster, f"--db=0={bucket},approximate") as gateway:
        run(gateway, "MSET a 1 x 1", "INCR b", "HSET c f v", "SETNX d 1", "RENAME x e")
        assert run(gateway, *(f"TTL {key}" for key in "abcde")) == ["-1"] * 5


def test_impossible_keys_are_absent_and_cannot_be_written(gateway: Server) -> None:
    for key in ("", "k" * 4097):
        assert run(gateway, f"GET {key}", f"DEL {key}", f"TTL {key}") == [None, "0", "-2"]
        for error in run(gateway, f"INCR {key}", f"MSET a 1 {key} 2", f"RENAME a {key}"):
            assert error.startswith(f"UNSUPPORTED the key is {len(key)} bytes long")
    assert run(gateway, f"SET {'k' * 4096} v", "DBSIZE") == ["OK", "1"]


def test_an_lww_database_refuses_commands_that_need_atomicity(cluster: Cluster) -> None:
    with run_gateway(cluster, f"--db=0={create_bucket(cluster, 'lww')}") as gateway:
        for line in ("INCR k", "SET k v NX", "HSET k f v", "GETDEL k", "RENAME k j"):
            assert "approximate" in run(gateway, line)[0]
            assert "approximate" in run(gateway, "MULTI", "SET a 1", line, "EXEC")[-1]
        assert run(gateway, "WATCH k", "DBSIZE") == [
            "UNSUPPORTED WATCH requires a strong bucket",
            "0",
        ]


def test_a_watched_transaction_cannot_use_other_keys(gateway: Server) -> None:
    for line in ("SET b 1", "FLUSHDB"):
        *_, error, size = run(gateway, "WATCH a", "MULTI", "SET a 1", line, "EXEC", "DBSIZE")
        assert (error.split()[0], size) == ("EXECABORT", "0")


@pytest.mark.parametrize("mode", ["strong", "lww"])
def test_one_gateway_loses_no_concurrent_increment(cluster: Cluster, mode: str) -> None:
    database = f"--db=0={create_bucket(cluster, mode)},approximate"
    with run_gateway(cluster, database) as gateway, ThreadPoolExecutor(8) as pool:
        for line in ("INCR n", "HINCRBY h f 1"):
            runs = [pool.submit(run, gateway, *[line] * 20) for _ in range(8)]
            assert sorted(int(n) for one in runs for n in one.result()) == list(range(1, 161))


def test_a_hash_write_never_undoes_a_concurrent_expire(gateway: Server) -> None:
    run(gateway, "HSET k n 0")
    sums: list[Any] = []
    with gateway.client() as writer, repeating([lambda: sums.append(writer.hincrby("k", "n"))]):
        await_increase("increments", lambda: [len(sums)])
        for at in range(FAR_SECONDS, FAR_SECONDS + 100):
            # The second command waits for the other connection's write in flight.
            replies = run(gateway, f"EXPIREAT k {at}", "HSET k f v", "EXPIRETIME k")
            assert replies[-1] == str(at)
    assert run(gateway, "HGET k n") == [str(len(sums))]


@pytest.mark.parametrize("mode", ["strong", "lww"])
def test_a_transaction_never_shows_a_value_without_its_ttl(cluster: Cluster, mode: str) -> None:
    transaction = ["MULTI", "MSET a 1 b 2", "EXPIRE a 999", "EXPIRE b 999", "EXEC"]
    seen: list[Any] = []
    with (
        run_gateway(cluster, f"--db=0={create_bucket(cluster, mode)}") as gateway,
        gateway.client() as reader,
        repeating([lambda: seen.append(reader.ttl("a"))]),
    ):
        await_increase("reads", lambda: [len(seen)])
        assert run(gateway, *transaction * 100)[-1] == ["OK", "1", "1"]
    assert -1 not in seen


def test_a_scan_continues_on_another_gateway(
    cluster: Cluster, bucket: str, gateway: Server
) -> None:
    keys = [f"k{number}" for number in range(60)]
    run(gateway, *(f"SET {key} v" for key in keys), "HSET kh f v", "SET other v")
    cursor, found = "0", []
    with run_gateway(cluster, f"--db=0={bucket}") as other:
        for server in [gateway, other] * 100:
            [[cursor, page]] = run(server, f"SCAN {cursor} COUNT 1 MATCH k* TYPE string")
            assert int(cursor) < 2**53
            found += page
            if cursor == "0":
                break
    assert (cursor, sorted(found)) == ("0", sorted(keys))


def test_rename_loses_no_concurrent_write_of_its_source(gateway: Server, second: Server) -> None:
    sums: list[Any] = []
    with second.client() as writer, repeating([lambda: sums.append(writer.incr("k"))]):
        await_increase("increments", lambda: [len(sums)])
        replies = run(gateway, *(f"RENAME k {n}" for n in range(30)))
    assert all(reply.startswith(("OK", "ERR no such key", "UNKNOWN")) for reply in replies)
    moved = [f"GET {n}" for n, reply in enumerate(replies) if reply == "OK"]
    assert sum(int(count or 0) for count in run(gateway, "GET k", *moved)) == len(sums)


def test_a_rename_beside_a_renewal_or_another_rename_leaves_one_key(
    gateway: Server, second: Server
) -> None:
    with ThreadPoolExecutor(2) as pool:
        for n in range(100):
            run(gateway, f"HSET old{n} f v", f"EXPIREAT old{n} {FAR_SECONDS}")
            rival = (second, f"EXPIREAT old{n} {FAR_SECONDS + 1}")
            if n % 2:
                rival = (gateway, f"RENAME old{n} other{n}")
            runs = [pool.submit(run, gateway, f"RENAME old{n} new{n}"), pool.submit(run, *rival)]
            [renamed], [rivalled] = (one.result() for one in runs)
            assert [renamed, rivalled].count("OK") == 1
            left = run(gateway, f"EXISTS old{n} new{n} other{n}", f"EXPIRETIME new{n}")
            assert left[0] == "1"
            assert n % 2 or int(left[1]) == FAR_SECONDS + int(rivalled)


@pytest.mark.parametrize(("add", "length"), [("HSET k f", "HLEN k"), ("SADD k ", "SCARD k")])
def test_a_collection_grows_to_the_maximum_value_size_with_a_warning(
    gateway: Server, add: str, length: str
) -> None:
    lines = [f"{add}{n}{' ' * add.startswith('H')}{'x' * 6 * MIB}" for n in range(3)]
    *added, error, entries = run(gateway, *lines, length)
    assert (added, entries) == (["1", "1"], "2")
    assert re.match(rf"UNSUPPORTED the \w+ would exceed {16 * MIB} bytes", error)
    assert gateway.metric("large_collection_writes_total") == 2
    assert gateway.log.with_suffix(".err").read_text().count("over 1 MiB") == 1


def test_refusals_are_logged_once_and_counted(cluster: Cluster) -> None:
    database = f"--db=0={create_bucket(cluster, 'lww')}"
    with run_gateway(cluster, database, "--no-redis-scripts") as gateway:
        refusals = {"LPUSH k v": "command", "EVAL return 0": "command", "INCR k": "mode"}
        refusals |= {"MSETNX a 1 b 2": "keys", "SET  v": "limit", "SELECT 1": "database"}
        for line, reason in refusals.items():
            assert all(reply.startswith("UNSUPPORTED") for reply in run(gateway, line, line))
            name = line.split()[0].lower()
            series = f'refusals_total{{command="{name}",reason="{reason}"}}'
            await_metric(gateway, series, 2)
            assert gateway.log.with_suffix(".err").read_text().count(f"`{name}`") == 1


def test_info_estimates_the_keys_and_the_memory(cluster: Cluster, bucket: str) -> None:
    cluster.cli("bucket", "create", f"{bucket}-cache", "--cache", "1GiB")
    with run_gateway(cluster, f"--db=3={bucket}-cache") as gateway, gateway.client(db=3) as client:
        client.mset({f"k{n}": "x" * 100 for n in range(1000)})
        wait_for("the keys", lambda: client.info().get("db3", {}).get("keys") == 1000)
        info = client.info()
    assert 100_000 < info["used_memory"] < 200_000
    assert (info["maxmemory"], info["maxmemory_policy"]) == (1 << 30, "allkeys-lru")


def test_an_empty_cursor_and_a_select_in_a_transaction_are_accepted(gateway: Server) -> None:
    *_, executed, page = run(gateway, "MULTI", "SET k v", "SELECT 0", "EXEC", "SCAN ")
    assert (executed, page) == (["OK", "OK"], ["0", ["k"]])


def test_a_flush_that_joins_another_deletes_the_keys_written_before_it(gateway: Server) -> None:
    run(gateway, "MSET " + " ".join(f"k{n} v" for n in range(3000)))

    def write_and_flush(n: int) -> list[Any]:
        return run(gateway, *[f"SET own{n} v", "FLUSHDB", f"EXISTS own{n}"] * 2)

    with ThreadPoolExecutor(20) as pool:
        assert list(pool.map(write_and_flush, range(20))) == [["OK", "OK", "0"] * 2] * 20
    assert run(gateway, "DBSIZE") == ["0"]


def test_a_listing_stops_when_its_client_has_gone(own_cluster: Cluster) -> None:
    database = f"--db=0={create_bucket(own_cluster)}"
    with run_gateway(own_cluster, database, "--no-circuit-breaker", timeout="10m") as gateway:
        own_cluster.send_signal(signal.SIGSTOP, *NODES)
        for line in ("KEYS *", "DBSIZE", "SCAN 0"):
            with socket.create_connection((HOST, gateway.port)) as connection:
                connection.sendall(f"{line}\r\n".encode())
        await_metric(gateway, "errors_total", 3)


def test_replies_are_limited_by_the_memory_budget(cluster: Cluster) -> None:
    database = f"--db=0={create_bucket(cluster, 'lww')},approximate"
    with run_gateway(cluster, database, "--body-memory", "64MiB") as gateway:
        sizes = {f"k{n}": (10, 60_000, 100_000, 1_100_000)[n % 4] for n in range(40)}
        run(gateway, *(f"SETRANGE {key} {size - 1} x" for key, size in sizes.items()))
        keys = " ".join(sizes)
        assert [len(value) for value in run(gateway, f"MGET {keys}")[0]] == list(sizes.values())
        run(gateway, *(f"SET {n:04096} v" for n in range(4200)), f"HSET h f {'x' * 100_000}")
        for line in (f"MGET {keys} {keys}", "KEYS *", "HMGET h" + " f" * 200):
            assert run(gateway, line)[0].startswith("UNSUPPORTED the command would produce more")
        *_, error = run(gateway, "MULTI", "SET a 1", "KEYS *", "EXEC")
        assert error.startswith("UNKNOWN")
        assert len(run(gateway, "GET k3")[0]) == sizes["k3"]
