"""The FastAPI and Fastify examples, in two processes, with a node killed or a bad database."""

import re
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from browser import Browser
from harness import ROOT, Build, execute, running, wait_for

LIMIT = 30
UVICORN = [sys.executable, "-m", "uvicorn", "--port", "0", "--app-dir"]
NODE = ROOT / "bindings/node"


def fastapi(_directory):
    """In the long tier, this Python has the wheel installed."""
    return [*UVICORN, ROOT / "examples/python", "fastapi_sessions:app"]


def fastify(directory):
    """Installs the packed client beside the example, with the frameworks one level up."""
    app = directory / "app"
    execute(["npm", "pack", str(NODE), "--pack-destination", str(directory)])
    (package,) = directory.glob("*.tgz")
    execute(["npm", "install", "--offline", "--prefix", str(app), str(package)])
    for module in NODE.glob("*.node"):
        shutil.copy(module, app / "node_modules/annulet")
    (directory / "node_modules").symlink_to(NODE / "test/adapters/node_modules")
    return ["node", shutil.copy(ROOT / "examples/node/fastify-sessions.mjs", app), "0"]


def serve(stack, command, log, env):
    """Returns the port of the site."""
    stack.enter_context(running([str(word) for word in command], log, env))
    files = [log.with_suffix(".out"), log.with_suffix(".err")]
    pattern = re.compile(r"on http://127.0.0.1:(\d+)\s")
    return int(wait_for(log.name, lambda: pattern.search("".join(f.read_text() for f in files)))[1])


@pytest.mark.parametrize("install", [fastapi, fastify])
def test_logins_and_the_limit_hold_with_a_node_killed(install, cluster, tmp_path):
    command = install(tmp_path)
    env = Build.current().env(cluster.profile) | {"SECRET": "s" * 32, "LIMIT": str(LIMIT)}

    with ExitStack() as stack, ThreadPoolExecutor(8) as pool:
        one, two = (serve(stack, command, tmp_path / name, env) for name in ("one", "two"))
        browser = Browser()
        assert browser.request(one, "/")[0] == 401
        assert browser.request(one, "/login", {})[0] in (400, 422)
        assert browser.request(one, "/login", {"name": "Zoë"})[0] == 200
        cluster.kill(3)
        stack.callback(cluster.start, 3)
        assert browser.request(two, "/") == (200, '{"hello":"Zoë"}')
        statuses = pool.map(lambda port: browser.request(port, "/search")[0], [one, two] * LIMIT)
        assert sorted(statuses) == [200] * LIMIT + [429] * LIMIT
        stolen = Browser(browser.cookie)
        assert browser.request(two, "/logout", {})[0] == 200
        assert stolen.request(one, "/")[0] == 401


# The first query of product 1 hangs, and every query of product 2 fails.
BAD_DATABASE = """
import asyncio, itertools, fastapi_sessions as site
app, query, queries = site.app, site.query_database, itertools.count()

async def bad(number):
    if number == 1 and next(queries) == 0:
        await asyncio.Event().wait()
    product = await query(number)
    if number == 2:
        raise site.HTTPException(404)
    return product

site.query_database = bad
"""


def test_the_fastapi_site_survives_a_hung_and_a_failing_database(cluster, tmp_path):
    cluster.cli("bucket", "create", "cache", "--cache", "1GiB")
    (tmp_path / "bad.py").write_text(BAD_DATABASE)
    env = Build.current().env(cluster.profile) | {"PYTHONPATH": str(ROOT / "examples/python")}

    def visit(product, delay):
        time.sleep(delay)
        return Browser().request(port, f"/products/{product}")[0]

    with ExitStack() as stack, ThreadPoolExecutor(200) as pool:
        port = serve(stack, [*UVICORN, tmp_path, "bad:app"], tmp_path / "site", env)
        assert visit(0, 0) == 200
        # 20 requests a second for each.
        hung, failing = (
            pool.map(visit, [one] * 100, [at / 20 for at in range(100)]) for one in (1, 2)
        )
        assert 1 <= sum(status != 200 for status in hung) < 50
        assert set(failing) == {404}
