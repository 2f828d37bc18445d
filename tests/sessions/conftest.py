"""A cluster, and sites that keep their sessions in it."""

import sys
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import annulet.sync
import pytest

from browser import LIFETIME, NODE
from harness import (
    NODES,
    ROOT,
    Build,
    Cluster,
    await_output,
    execute,
    lay_out,
    reserve_port,
    running,
    wait_for,
)


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    execute([str(ROOT / "scripts/node.sh"), "adapters", "true"], timeout=600)
    build, root = Build.current(), tmp_path_factory.mktemp("sessions") / "cluster"
    lay_out(build, root)
    with Cluster(build, root) as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "web", "--mode", "strong")
        yield cluster


@pytest.fixture
def bucket(cluster):
    with annulet.sync.connect(profile=str(cluster.profile), timeout=30) as client:
        client.bucket("web").clear()
        yield client.bucket("web")


@pytest.fixture(scope="module")
def start_site(cluster, tmp_path_factory):
    """Returns the port of a site's process. The same arguments give the same process."""

    @cache
    def start(framework, name="first", *, lifetime=LIFETIME, interval=600, **variables):
        program = [sys.executable, Path(__file__).with_name("sites.py")]
        if framework in NODE:
            program = ["node", ROOT / "bindings/node/test/adapters/scenario-site.mjs"]
        if framework == "axum":
            program = [Build.current().binary.with_name("annulet-session-site")]
        log = tmp_path_factory.mktemp(framework) / name
        bucket, timeout_ms = variables.pop("bucket", "web"), variables.pop("timeout_ms", 30_000)
        url = f"annulet:///{bucket}?timeout_ms={timeout_ms}"
        if variables.pop("usual", False):
            variables["USUAL"] = str(log.with_suffix(".sqlite"))
            url = start_valkey(stack, log.with_name("valkey")) if framework == "express" else "-"
        command = [str(word) for word in (*program, framework, url, lifetime, interval)]
        env = Build.current().env(cluster.profile) | variables
        process = stack.enter_context(running(command, log, env))
        return await_output(process, log, "port")[0]["port"]

    with ExitStack() as stack:
        yield start


def start_valkey(stack, log):
    """Returns its URL."""
    program = execute([str(ROOT / "scripts/tool.sh"), "valkey-server"], timeout=600).stdout.strip()
    port = reserve_port(stack)
    stack.enter_context(
        running([program, "--bind", "127.0.0.1", "--port", str(port), "--save", ""], log)
    )
    wait_for("Valkey", lambda: "Ready to accept" in log.with_suffix(".out").read_text())
    return f"redis://127.0.0.1:{port}"
