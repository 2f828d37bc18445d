"""PHP sessions with phpredis, and the migration that docs/redis.md describes."""

from __future__ import annotations

import http.client
import itertools
import json
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import PATIENCE, Cluster, reserve_port, running, wait_for
from load import await_increase, repeating
from servers import HOST, Server, create_bucket, run_gateway, tool

SITE = Path(__file__).parent / "clients/site.php"


@contextmanager
def run_site(directory: Path, store: Server, query: str = "") -> Iterator[int]:
    """Serves the site with its sessions in `store`, and returns its port."""
    settings = [
        "session.save_handler=redis",
        f'session.save_path="tcp://{HOST}:{store.port}{query}"',
        "session.gc_maxlifetime=3600",
        "session.use_strict_mode=1",
        "display_errors=1",
    ]
    with ExitStack() as stack:
        port = reserve_port(stack)
        log = directory / f"php-{port}"
        command = [tool("php"), *(f"-d{one}" for one in settings), "-S", f"{HOST}:{port}"]
        stack.enter_context(running([*command, str(SITE)], log))
        wait_for(f"PHP ({log})", lambda: "started" in log.with_suffix(".err").read_text())
        yield port


@dataclass
class Browser:
    user: str
    items: int = 0
    cookie: str = ""

    @property
    def key(self) -> str:
        return self.cookie.replace("PHPSESSID=", "PHPREDIS_SESSION:")

    def visit(self, site: int, path: str = "/") -> Any:
        with closing(http.client.HTTPConnection(HOST, site, timeout=PATIENCE)) as connection:
            connection.request("GET", path, headers={"Cookie": self.cookie})
            response = connection.getresponse()
            body = response.read()
        assert response.status == 200 and body.startswith(b"{"), body
        self.cookie = response.getheader("Set-Cookie", self.cookie).split(";")[0]
        return json.loads(body)

    def check(self, site: int, path: str = "/") -> None:
        assert self.visit(site, path) == {"user": self.user, "items": self.items}

    def log_in(self, site: int) -> None:
        self.check(site, f"/login?user={self.user}")

    def add_item(self, site: int) -> None:
        self.items += 1
        self.check(site, "/add")


def test_a_session_is_created_renewed_and_destroyed(server: Server, tmp_path: Path) -> None:
    browser = Browser("ada")
    with run_site(tmp_path, server) as site, server.client() as client:
        assert browser.visit(site) == {}
        anonymous = browser.key
        browser.log_in(site)
        browser.add_item(site)
        assert browser.key != anonymous
        assert client.keys() == [browser.key.encode()]

        assert client.expire(browser.key, 600)
        browser.check(site)
        assert 3000 < client.ttl(browser.key) <= 3600

        browser.visit(site, "/logout")
        assert client.keys() == []
        assert browser.visit(site) == {}


def test_logins_survive_an_import_from_valkey_and_a_killed_node(
    own_cluster: Cluster, valkey: Server, tmp_path: Path
) -> None:
    browsers = [Browser(f"user-{n}") for n in range(30)]
    with run_site(tmp_path, valkey) as site:
        for browser in browsers:
            browser.log_in(site)
            browser.add_item(site)

    bucket = create_bucket(own_cluster)
    own_cluster.cli("import", valkey.url, "--bucket", bucket)
    valkey.process.kill()

    password = "a-password-for-this-test"
    (tmp_path / "tokens").write_text(password)
    flags = ("--db", f"0={bucket}", "--token-file", tmp_path / "tokens")
    with (
        run_gateway(own_cluster, *flags) as gateway,
        run_site(tmp_path, gateway, f"?auth={password}") as site,
        gateway.client(password=password) as client,
    ):
        assert all(3000 < client.ttl(browser.key) <= 3600 for browser in browsers)
        turns = itertools.cycle(browsers)
        with repeating([lambda: next(turns).add_item(site)]):
            await_increase("requests", lambda: [browser.items for browser in browsers])
            own_cluster.kill(2)
            await_increase("requests", lambda: [browser.items for browser in browsers], by=2)
        newcomer = Browser("newcomer")
        newcomer.log_in(site)

        # Every quorum now includes the node that missed writes.
        own_cluster.start(2)
        own_cluster.kill(1)
        for browser in [*browsers, newcomer]:
            browser.check(site)
