"""The values that the framework adapters store: adapters.py VERSION DESTINATION writes a fixture.

It uses the adapters of this checkout, which must therefore be that release. See README.md.
"""

from __future__ import annotations

import json
import sys
import tempfile
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import stored
from harness import COMPAT, PATIENCE, ROOT, Build, Cluster, await_output, execute, running

BUCKETS = ["web", "cache", "limits"]
# So that nothing in a fixture expires.
LIFETIME_S = 50 * 365 * 86_400
NODE_PROGRAMS = ROOT / "bindings/node/test/adapters"
PYTHON_SITE: list[object] = [sys.executable, ROOT / "tests/sessions/sites.py"]
NODE_SITE: list[object] = ["node", NODE_PROGRAMS / "scenario-site.mjs"]
FRAMEWORKS = ["django", "flask", "fastapi", "starlette", "express", "fastify", "fastify-store"]
FRAMEWORKS += ["axum"]
SESSION = {"user": "ada", "cart": ["tea", "naïve"]}


def install_frameworks() -> None:
    execute([str(ROOT / "scripts/node.sh"), "adapters", "true"], timeout=600)


def start_site(stack: ExitStack, cluster: Cluster, framework: str) -> int:
    """Starts a site of tests/sessions, and returns its port."""
    program = NODE_SITE if framework.startswith(("express", "fastify")) else PYTHON_SITE
    if framework == "axum":
        program = [Build.current().binary.with_name("annulet-session-site")]
    url = f"annulet:///web?timeout_ms={PATIENCE * 1000}"
    command = [str(word) for word in (*program, framework, url, LIFETIME_S, 600)]
    log = cluster.root / framework
    process = stack.enter_context(running(command, log, Build.current().env(cluster.profile)))
    return int(await_output(process, log, "port")[0]["port"])


def visit(port: int, cookie: str, *steps: tuple[str, object]) -> tuple[str, Any]:
    """Returns the cookie and the session after the steps."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        path = "/?" + urlencode({"steps": json.dumps(steps)})
        connection.request("GET", path, headers={"Cookie": cookie})
        response = connection.getresponse()
        body = response.read()
        assert response.status == 200, body
        return response.headers.get("Set-Cookie", cookie).partition(";")[0], json.loads(body)


def make_views(port: int, uses: int) -> dict[str, Any]:
    """Returns what each valid cookie of one session sees, oldest first.

    0.8.0 issues a cookie for every change, and ends the earlier ones once it is used.
    """
    views = dict([visit(port, "", ("set", {"cart": SESSION["cart"]}))])
    for change in [{"user": "ada"}, {"seen": 1}][: uses + 1]:
        cookie = list(views)[-1]
        views = {cookie: views[cookie]} | dict([visit(port, cookie, ("set", change))])
    assert len(views) == 2
    return views


def use_caches_and_limits(cluster: Cluster, writer: str) -> dict[str, Any]:
    """Has each cache store `writer` unless it has an entry, and each limiter count a request.

    Returns the entries under `caches`, and the counts under `limits`.
    """
    found: dict[str, Any] = {"caches": {}, "limits": {}}
    for program in (
        [sys.executable, COMPAT / "adapter_values.py"],
        ["node", NODE_PROGRAMS / "stored-values.mjs"],
    ):
        command = [str(word) for word in (*program, writer, LIFETIME_S)]
        printed = json.loads(execute(command, Build.current().env(cluster.profile)).stdout)
        for kind, values in printed.items():
            found[kind] |= values
    return found


def main(version: str, destination: str) -> None:
    install_frameworks()
    fixture = Path(destination)
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        root = Path(temporary) / "cluster"
        cluster = stack.enter_context(stored.one_node(Build.released(version), root))
        for name in BUCKETS:
            cluster.cli("bucket", "create", name, "--mode", "lww" if name == "cache" else "strong")
        cookies, views = {}, {}
        for framework in FRAMEWORKS:
            port = start_site(stack, cluster, framework)
            cookie, _ = visit(port, "", ("login", SESSION["user"]))
            cookies[framework], session = visit(port, cookie, ("set", {"cart": SESSION["cart"]}))
            assert session == SESSION, framework
            if version == "0.8.0" and framework in ("flask", "fastapi", "starlette"):
                views[framework] = [make_views(port, uses) for uses in (0, 1)]
        manifest = {"cookies": cookies, "views": views} | use_caches_and_limits(cluster, version)
        cluster.stop(1)
        fixture.mkdir(parents=True)
        stored.pack(root, fixture)
    (fixture / stored.MANIFEST).write_text(json.dumps(manifest, indent=1) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
