"""A cluster, and sites that keep their sessions in it."""

import sys
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from browser import LIFETIME
from harness import NODES, ROOT, Build, Cluster, await_output, execute, lay_out, running

PYTHON = ["django", "flask", "fastapi", "starlette"]
NODE = ["express", "fastify", "fastify-store"]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    execute([str(ROOT / "scripts/node.sh"), "adapters", "true"], timeout=600)
    build, root = Build.current(), tmp_path_factory.mktemp("sessions") / "cluster"
    lay_out(build, root)
    with Cluster(build, root) as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "web", "--mode", "strong")
        yield cluster


@pytest.fixture(scope="module", params=[*PYTHON, *NODE, "axum"])
def framework(request):
    return request.param


@pytest.fixture(scope="module")
def site(framework, cluster, tmp_path_factory):
    """Returns the port of a site's process. The same arguments give the same process."""
    program = [sys.executable, Path(__file__).with_name("sites.py")]
    if framework in NODE:
        program = ["node", ROOT / "bindings/node/test/adapters/scenario-site.mjs"]
    if framework == "axum":
        program = [Build.current().binary.with_name("annulet-session-site")]

    @cache
    def start(name="first", *, lifetime=LIFETIME, interval=600, timeout_ms=30_000, **variables):
        url = f"annulet:///{variables.pop('bucket', 'web')}?timeout_ms={timeout_ms}"
        command = [str(word) for word in (*program, framework, url, lifetime, interval)]
        log = tmp_path_factory.mktemp(framework) / name
        env = Build.current().env(cluster.profile) | variables
        process = stack.enter_context(running(command, log, env))
        return await_output(process, log, "port")[0]["port"]

    with ExitStack() as stack:
        yield start
