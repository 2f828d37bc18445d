"""Fixtures and steps that drive `annulet ui` in headless Chromium, and take its screenshots."""

from __future__ import annotations

import importlib
import json
import re
import subprocess
import sys
from contextlib import contextmanager

import pytest

from harness import (
    NODES,
    PATIENCE,
    ROOT,
    Cluster,
    await_output,
    lay_out,
    running,
    substitute,
)

PLAYWRIGHT = "1.66.1"
# Playwright passes --no-sandbox itself.
FLAGS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
MARKUP = "<img src=x onerror=alert(1)>"
ROWS = "#nodes tbody tr"
NARROW = {"width": 390, "height": 800}


@pytest.fixture(scope="module")
def playwright():
    """Playwright's API, which is too large to be among the tools of the short tier."""
    home = ROOT / f"target/playwright-{PLAYWRIGHT}"
    if not (home / "installed").exists():
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--upgrade", "--target", home]
        subprocess.run([*pip, f"playwright=={PLAYWRIGHT}"], check=True)
        (home / "installed").touch()
    sys.path.append(str(home))
    return importlib.import_module("playwright.sync_api")


@pytest.fixture(scope="module")
def expect(playwright):
    playwright.expect.set_options(timeout=PATIENCE * 1000)
    return playwright.expect


@pytest.fixture(scope="module")
def browser(playwright, tool):
    with playwright.sync_playwright() as driver:
        yield driver.chromium.launch(executable_path=tool("chromium"), args=FLAGS)


@pytest.fixture
def page(browser):
    """A page that fails the test on a script error, a policy violation or an outside request."""
    problems = []

    def logged(message):
        is_expected = re.search("Failed to load resource|Failed to fetch", message.text)
        if message.type in ("error", "warning") and not is_expected:
            problems.append(message.text)

    with browser.new_context(viewport={"width": 1280, "height": 800}, locale="en-GB") as context:
        context.set_default_timeout(PATIENCE * 1000)
        context.on("console", logged)
        context.on("weberror", lambda error: problems.append(error.error))
        context.on("request", lambda sent: "//127.0.0.1:" in sent.url or problems.append(sent.url))
        yield context.new_page()
    assert not problems


@contextmanager
def cluster_in(build, root, zones):
    lay_out(build, root)
    remaining = iter(zones)
    substitute(
        root / "cluster.toml",
        r"(?m)^address = .*$",
        lambda line: f"{line[0]}\nzone = {json.dumps(next(remaining))}",
    )
    with Cluster(build, root) as cluster:
        yield cluster


@contextmanager
def dashboard(cluster, profile=None):
    """Runs `annulet ui`, and yields its process and its link."""
    command = cluster.build.command("--json", "ui", "--listen=127.0.0.1:0", "--interval=500ms")
    log = cluster.root / "ui"
    with running(command, log, cluster.build.env(profile or cluster.profile)) as process:
        yield process, await_output(process, log, '"url"')[0]["url"]


def screenshot(page, name):
    page.screenshot(path=ROOT / f"target/dashboard/{name}.png", full_page=True)


def screenshots(page, name):
    """Takes one at each width, and checks that a narrow page needs no scrolling sideways."""
    wide = page.viewport_size
    screenshot(page, name)
    page.set_viewport_size(NARROW)
    screenshot(page, f"{name}-narrow")
    assert page.evaluate("document.documentElement.scrollWidth") == NARROW["width"]
    page.set_viewport_size(wide)


def client_profile(cluster, name, *flags):
    cluster.build.run("cert", "client", name, *flags, "--dir", cluster.root / "certs")
    profile = cluster.root / f"{name}.toml"
    profile.write_text(cluster.profile.read_text().replace("admin.", f"{name}."))
    return profile


def visit(page, name):
    page.get_by_role("navigation").get_by_role("link", name=name).click()


def tile(page, title):
    return page.locator("#tiles div", has_text=title).locator(".figure")


def bucket_cells(page, name, *titles):
    """A bucket's cells in the columns with these titles, from left to right."""
    headers = page.locator("#buckets th")
    headers.first.wait_for()
    columns = [headers.all_text_contents().index(title) + 1 for title in titles]
    cells = ", ".join(f"td:nth-child({column})" for column in columns)
    return page.locator("#buckets tr", has_text=name).locator(cells)


@pytest.fixture
def cluster(current, tmp_path):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        yield cluster
