"""The FastAPI and Fastify examples, in two processes and with a node killed."""

import re
import shutil
import sys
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


@pytest.mark.parametrize("install", [fastapi, fastify])
def test_logins_and_the_limit_hold_with_a_node_killed(install, cluster, tmp_path):
    name, command = install.__name__, install(tmp_path)
    env = Build.current().env(cluster.profile) | {"SECRET": "s" * 32, "LIMIT": str(LIMIT)}

    def start(log):
        stack.enter_context(running([str(word) for word in command], log, env))
        files = [log.with_suffix(".out"), log.with_suffix(".err")]
        pattern = re.compile(r"on http://127.0.0.1:(\d+)\s")
        return int(wait_for(name, lambda: pattern.search("".join(f.read_text() for f in files)))[1])

    with ExitStack() as stack, ThreadPoolExecutor(8) as pool:
        one, two = start(tmp_path / "one"), start(tmp_path / "two")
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
