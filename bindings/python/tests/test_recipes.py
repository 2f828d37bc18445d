"""Each recipe, in forked processes with several threads each, while a node is down."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from textwrap import dedent
from typing import Any

import pytest
from annulet.testing import local_cluster
from test_processes import PATIENCE, run
from test_tutorial import DOCS, blocks

# It follows the recipe, whose example has already connected in the parent.
TOGETHER = """
import multiprocessing, time
from concurrent.futures import ThreadPoolExecutor

fork = multiprocessing.get_context("fork")

def in_threads(work, first):
    with ThreadPoolExecutor(4) as threads:
        return list(threads.map(work, range(first, first + 4)))

def together(work):
    with fork.Pool(3, maxtasksperchild=1) as processes:
        return sum(processes.starmap(in_threads, [(work, first) for first in (0, 4, 8)]), [])
"""
# Each thread changes the source, invalidates, and must then see its own change.
INVALIDATES = """
    source = fork.Value("i")
    def render(*_):
        seen = source.value
        time.sleep(0.01)
        return str(seen)
    def work(number):
        for _ in range(5):
            with source.get_lock():
                own = source.value = source.value + 1
            {}
            assert int({}) >= own
    together(work)
"""
CHECKS = {
    "cache": INVALIDATES.format('invalidate(page, "home")', 'page("home")'),
    "tags": INVALIDATES.format('invalidate("ada")', 'page("home", ["ada", "news"])'),
    "cart": """
        def add(number):
            return Cart("shared").add(str(number))
        lines = together(add)
        def remove_odd(number):
            if number % 2:
                Cart("shared").remove(lines[number])
        together(remove_odd)
        busy = Cart("busy")
        for number in range(110):
            busy.add("nail")
        # A write at `available` reaches the other replica later.
        while {*map(int, Cart("shared", level="quorum").items().values())} != {*range(0, 12, 2)}:
            time.sleep(0.1)
    """,
    "chat": """
        def chatter(number):
            own = [send("busy", str(number), str(count)) for count in range(5)]
            seen, page = [], history("busy", limit=7)
            while page:
                seen += [message["id"] for message in page]
                page = history("busy", before=seen[-1], limit=7)
            assert seen == sorted(set(seen), reverse=True) and set(own) <= set(seen)
            return own
        send("busy/other", "eve", "elsewhere")
        sent = sorted(sum(together(chatter), []), reverse=True)
        assert [message["id"] for message in history("busy", limit=100)] == sent
    """,
    "devices": """
        def browser(user, name):
            client = app.test_client()
            assert client.post("/login", data={"user": user, "name": name}).status_code == 200
            return client.get_cookie("session").value
        def call(cookie, method, path, **data):
            client = app.test_client()
            client.set_cookie("session", cookie)
            response = client.open(path, method=method, data=data)
            assert response.status_code in (200, 401), response.status_code
            return response, getattr(client.get_cookie("session"), "value", cookie)
        def listed(cookie):
            return call(cookie, "GET", "/devices")[0].json
        bystander = browser("bob/", "other")

        # A save that has passed its check finishes after the logout.
        slow, other = browser("bob", "slow"), browser("bob", "other")
        def slow_save():
            set_theme()
            with ThreadPoolExecutor() as thread:
                thread.submit(call, other, "POST", "/logout-everywhere").result()
            return ""
        app.view_functions["set_theme"] = slow_save
        response, saved = call(slow, "POST", "/theme", theme="dark")
        app.view_functions["set_theme"] = set_theme
        assert response.status_code == 200 and saved == slow
        assert listed(slow) is listed(saved) is listed(other) is None

        for _ in range(3):
            earlier = together(functools.partial(browser, "bob"))
            assert len(listed(earlier[0])) == 12
            start = fork.Barrier(12)
            def race(number):
                start.wait()
                if number == 5:
                    return call(earlier[5], "POST", "/logout-everywhere")[1]
                if number % 2:
                    return call(earlier[number], "POST", "/theme", theme="dark")[1]
                return browser("bob", f"new {number}")
            later = together(race)
            assert not any(map(listed, earlier + later[1::2]))
            survivors = [f"new {number}" for number in range(0, 12, 2) if listed(later[number])]
            last = browser("bob", "last")
            assert listed(last) == sorted(["last", *survivors])
            call(last, "POST", "/logout-everywhere")
            assert not any(map(listed, later))
        assert listed(bystander) == ["other"]
    """,
    "lock": """
        tokens, count = fork.Array("Q", 12), fork.Value("i")
        def work(number):
            with locks().lock("report", ttl=10, timeout=30) as lock:
                at = count.value
                time.sleep(0.01)
                tokens[at], count.value = lock.token, at + 1
        together(work)
        assert count.value == 12 and tokens[:] == sorted(set(tokens))
    """,
    "rate-limit": """
        def work(number):
            return sum(allow("eve") for _ in range(5))
        assert sum(together(work)) == 3
    """,
    "sessions": """
        cookie = log_in("ada")
        expiry = logins().get(key_of(cookie)).expires_at
        def edit(number):
            save(cookie, {str(number): True})
            return current_user(cookie)
        assert together(edit) == ["ada"] * 12
        entry = logins().get(key_of(cookie))
        assert (len(entry.json()), entry.expires_at) == (13, expiry)
        def race(number):
            log_out(cookie) if number == 5 else edit(number)
        together(race)
        assert current_user(cookie) is None
    """,
}


@pytest.fixture(scope="module")
def degraded(testbed: dict[str, Any]) -> Iterator[str]:
    """The profile of a cluster with the recipes' buckets, and two of three nodes."""
    binary = testbed["move"][0]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ANNULET_BIN", binary)
        with local_cluster() as cluster:
            for page in DOCS.glob("recipes/*.md"):
                for line in blocks(page, "sh")[0].splitlines():
                    command = [binary, *line.split()[1:], "--profile", cluster.profile]
                    subprocess.run(command, check=True, timeout=PATIENCE)
            os.kill(cluster.pids[0], signal.SIGKILL)
            yield str(cluster.profile)


@pytest.mark.parametrize("name", sorted(page.stem for page in DOCS.glob("recipes/*.md")))
def test_a_recipe_holds(name: str, degraded: str) -> None:
    page = DOCS / f"recipes/{name}.md"
    program = blocks(page, "python")[0] + TOGETHER + dedent(CHECKS[name])
    assert run(program, degraded) == blocks(page, "text")[0]


def test_a_parent_and_its_child_each_log_the_dead_node_once(degraded: str) -> None:
    program = """
        import logging.handlers, os, annulet.sync
        log = logging.handlers.BufferingHandler(1_000)
        logging.getLogger("annulet").addHandler(log)
        for is_parent in (True, False):
            log.flush()
            bucket = annulet.sync.connect(timeout=30).bucket("default")
            for _ in range(20):
                bucket.put("k", "v")
            print(sum("a node is unreachable" in one.msg for one in log.buffer), flush=True)
            if is_parent and os.fork():
                os.wait()
                break
    """
    assert run(program, degraded) == "1\n1\n"
