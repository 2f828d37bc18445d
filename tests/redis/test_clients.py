"""Unmodified Redis clients and frameworks. `test_php.py` covers PHP."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path

import pytest
import redis

from harness import ROOT, Cluster, execute
from servers import HOST, Server, create_bucket, run_gateway, tool

CLIENTS = Path(__file__).parent / "clients"
# The limit of a download or of a whole suite, in seconds.
SLOW = 900


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def client(server: Server, request: pytest.FixtureRequest) -> Iterator[redis.Redis]:
    with server.client(protocol=request.param) as connected:
        yield connected


def test_redis_py_stores_and_scans_strings_and_hashes(client: redis.Redis) -> None:
    value = bytes(range(256)) * 1024
    assert client.set(b"\xff\r\n", value, ex=3600, nx=True)
    assert client.mget(b"\xff\r\n", "missing") == [value, None]
    assert 3000 < client.ttl(b"\xff\r\n") <= 3600
    assert client.hset("user", mapping={"name": "Ada", "score": 1}) == 2
    assert client.hincrbyfloat("user", "score", 0.5) == 1.5
    assert client.hgetall("user") == {b"name": b"Ada", b"score": b"1.5"}

    keys = {b"scan:%d" % n for n in range(100)}
    with client.pipeline(transaction=False) as pipeline:
        for key in keys:
            pipeline.set(key, 1)
            pipeline.incr(key)
            pipeline.get(key)
        assert pipeline.execute() == [True, 2, b"2"] * len(keys)
    assert set(client.scan_iter("scan:*", count=7)) == keys


def test_concurrent_redis_py_transactions_lose_no_update(client: redis.Redis) -> None:
    def add_one(pipeline: redis.client.Pipeline) -> None:
        count = int(pipeline.get("count") or 0)
        pipeline.multi()
        pipeline.set("count", count + 1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: client.transaction(add_one, "count"), range(40)))
    assert client.get("count") == b"40"


def check_node(name: str, url: str) -> None:
    execute([str(ROOT / "scripts/node.sh"), "prepare", str(CLIENTS)], timeout=SLOW)
    done = execute(["node", "--test-reporter=tap", str(CLIENTS / f"{name}.mjs"), url])
    assert re.search(r"(?m)^# pass [1-9]", done.stdout), done.stdout


def check_rails(url: str) -> None:
    done = execute([tool("ruby"), str(CLIENTS / "rails_cache.rb"), url])
    assert re.search(r"(?m)^[1-9]\d* runs, .* 0 skips", done.stdout), done.stdout


@pytest.mark.parametrize("name", ["ioredis", "node-redis", "connect-redis"])
def test_a_node_package_works(server: Server, name: str) -> None:
    check_node(name, server.url)


def test_the_rails_cache_works(server: Server) -> None:
    check_rails(server.url)


def test_a_url_carries_the_password_and_the_database(cluster: Cluster, tmp_path: Path) -> None:
    password = "a-password-for-this-test"
    (tmp_path / "tokens").write_text(password)
    databases = [f"--db={number}={create_bucket(cluster)}" for number in (1, 2)]
    databases.append(f"--db=3={create_bucket(cluster, 'lww')},approximate")
    with run_gateway(cluster, "--token-file", tmp_path / "tokens", *databases) as gateway:
        url = f"redis://:{password}@{HOST}:{gateway.port}"
        check_node("ioredis", f"{url}/1")
        check_node("node-redis", f"{url}/2")
        check_rails(f"{url}/3")
        with redis.Redis.from_url(f"{url}/2", socket_timeout=SLOW) as client:
            assert client.get("count") == b"100"


def django_tests() -> Path:
    """Downloads the tests of the installed Django version, once."""
    name = f"django-{version('django')}"
    home = ROOT / "target/python" / name
    if not (home / "unpacked").exists():
        pip = [sys.executable, "-m", "pip", "download", "--no-deps", "--no-binary", "django"]
        execute([*pip, "--dest", str(home), f"django=={version('django')}"], timeout=SLOW)
        execute(["tar", "-xzf", f"{name}.tar.gz", f"{name}/tests"], cwd=home)
        (home / "unpacked").touch()
    return home / name / "tests"


def test_djangos_own_redis_cache_suite_passes(gateway: Server, tmp_path: Path) -> None:
    cache = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": gateway.url}
    settings = f"from test_sqlite import *\nCACHES = {{'default': {cache!r}}}\n"
    (tmp_path / "redis_settings.py").write_text(settings)
    runner = [sys.executable, str(django_tests() / "runtests.py"), "--settings=redis_settings"]
    done = execute(
        [*runner, "--parallel=1", "--verbosity=2", "cache.tests.RedisCacheTests"],
        os.environ | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{os.environ['PYTHONPATH']}"},
        cwd=tmp_path,
        timeout=SLOW,
    )
    (count,) = re.findall(r"(?m)^Ran (\d+) tests", done.stderr)
    print(f"Django ran {count} tests")
    assert int(count) >= 60
    # Django skips its three tests of culling for every Redis server.
    assert "OK (skipped=3)" in done.stderr
