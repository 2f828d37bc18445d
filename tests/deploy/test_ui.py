"""Clicks through `annulet ui` in headless Chromium. Screenshots go to target/dashboard."""

from __future__ import annotations

import base64
import importlib
import json
import re
import resource
import socket
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from harness import (
    NODES,
    PATIENCE,
    ROOT,
    Build,
    Cluster,
    await_output,
    lay_out,
    running,
    substitute,
    wait_for,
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
def dashboard(cluster):
    """Runs `annulet ui`, and yields its process and its link."""
    command = cluster.build.command("--json", "ui", "--listen=127.0.0.1:0", "--interval=500ms")
    log = cluster.root / "ui"
    with running(command, log, cluster.build.env(cluster.profile)) as process:
        yield process, await_output(process, log, '"url"')[0]["url"]


def screenshot(page, name):
    page.screenshot(path=ROOT / f"target/dashboard/{name}.png", full_page=True)


def tile(page, title):
    return page.locator("#tiles div", has_text=title).locator(".figure")


def bucket_cells(page, name, *titles):
    """A bucket's cells in the columns with these titles, from left to right."""
    headers = page.locator("#buckets th")
    headers.first.wait_for()
    columns = [headers.all_text_contents().index(title) + 1 for title in titles]
    cells = ", ".join(f"td:nth-child({column})" for column in columns)
    return page.locator("#buckets tr", has_text=name).locator(cells)


def test_a_node_is_killed_and_another_joins(current, tmp_path, page, expect):
    zones = ["rack-1", "rack-2", "rack-3"]
    with cluster_in(current, tmp_path / "cluster", zones) as cluster:
        cluster.start(*NODES)
        cluster.cli("import", ROOT / "examples/data/airports.csv", "--key", "iata")
        with dashboard(cluster) as (process, link):
            page.goto(link)
            health, problems = page.locator("#health"), page.locator("#problems")
            expect(health).to_have_text("Healthy")
            expect(tile(page, "Nodes up")).to_have_text("3 of 3")
            expect(page.locator("#ring path.zone")).to_have_count(3)
            load = current.command("bench", "--workload=mixed", "--keys=100", "--rate=100")
            load.append(f"--seconds={5 * PATIENCE}")
            with running(load, tmp_path / "load", current.env(cluster.profile)):
                legends = page.locator(".u-series")
                expect(legends.filter(has_text="Reads")).to_have_text(re.compile("Reads[1-9]"))
                expect(legends.filter(has_text="p99")).to_have_text(re.compile(r"\d m?s"))
                screenshot(page, "healthy")
                cluster.kill(2)
                expect(problems).to_contain_text(f"down or unreachable: {cluster.addresses[2]}")
                expect(health).to_have_text("Degraded")
                first = page.locator(ROWS).first
                expect(first).to_contain_text(cluster.addresses[2])
                expect(first).to_contain_text("hints waiting for this node")
                expect(page.locator("#ring path.down")).to_have_count(1)

            cluster.configure_joiner(4)
            cluster.config(4).write_text(f'zone = "rack-1"\n{cluster.config(4).read_text()}')
            cluster.start(4)
            expect(tile(page, "Nodes up")).to_have_text("3 of 4")
            expect(page.locator("#rebalance")).to_contain_text("partition copies left")
            expect(problems).to_contain_text("moves need node")
            page.get_by_label("Theme").select_option("dark")
            page.get_by_label("Ring layout").select_option("partitions")
            expect(page.locator("#ring path.zone")).to_have_count(0)
            screenshot(page, "rebalancing")

            cluster.start(2)
            expect(page.locator("#rebalance")).to_be_hidden()
            expect(tile(page, "Nodes up")).to_have_text("4 of 4")
            expect(tile(page, "Hints")).to_have_text("0")
            page.locator(".legend").get_by_role("button", name="rack-1").press("Enter")
            expect(page.locator(ROWS)).to_have_count(2)

            cluster.kill(*NODES, 4)
            expect(health).to_have_text("Unreachable")
            expect(problems).to_contain_text("256 of 256 partitions have no quorum")
            expect(tile(page, "Throughput")).not_to_have_text(re.compile(r"\d"))
            screenshot(page, "unreachable")
            process.kill()
            expect(health).to_have_text("Stale")
            expect(page.get_by_role("alert")).to_contain_text("check that it is still running")
            screenshot(page, "stale")


def test_a_bucket_move_shows_its_progress(
    current: Build, tmp_path: Path, page: Any, expect: Any
) -> None:
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", MARKUP, "--mode", "lww")
        cluster.await_feature_level(current)
        with dashboard(cluster) as (_, link):
            page.goto(link)
            panel, bar = page.locator("#bucket-moves"), page.get_by_label("Bucket move progress")
            expect(page.locator("#health")).to_have_text("Healthy")
            expect(panel).to_be_hidden()

            # While node 3 is down, only partitions that drop it can switch, and no erasure ends.
            cluster.kill(3)
            cluster.cli("bucket", "move", MARKUP, "--replicas=2", "--no-wait")
            cluster.cli("bucket", "erase", "--no-wait")
            moving = re.escape(f"bucket {MARKUP} is moving to 2 replicas in every region")
            copying = re.compile(rf"^{moving}: \d+ of 256 partitions left$")
            erasing = "the deleted buckets are being erased"
            expect(panel.get_by_role("listitem")).to_have_text([copying, erasing])
            expect(bar).to_have_count(1)
            expect(bar).to_have_attribute("value", re.compile(r"^0\.\d+$"))
            expect(page.locator("#rebalance")).to_be_hidden()
            screenshot(page, "bucket-move")
            page.get_by_role("link", name="Buckets").click()
            expect(bucket_cells(page, MARKUP, "Name").locator(".pill")).to_have_text("moving")
            expect(page.locator("#buckets .pill")).to_have_count(1)
            assert page.locator("main img").count() == 0

            cluster.start(3)
            expect(bucket_cells(page, MARKUP, "Replicas")).to_have_text("2")
            expect(page.locator("#buckets .pill")).to_have_count(0)
            page.get_by_role("link", name="Cluster").click()
            expect(tile(page, "Nodes up")).to_be_visible()
            expect(panel).to_be_hidden()


def test_a_link_signs_in_all_tabs_of_one_browser(current, tmp_path, browser, page, expect):
    with cluster_in(current, tmp_path / "cluster", [""] * 3) as cluster:
        cluster.start(*NODES)
        with dashboard(cluster) as (process, link), browser.new_context(locale="en") as other:
            address = link.partition("#")[0]
            page.goto(address)
            expect(page.get_by_role("alert")).to_contain_text("Not signed in")
            screenshot(page, "signed-out")
            page.goto(link)
            expect(page.locator(ROWS)).to_have_count(3)
            assert page.url == address
            for url in (address, link):
                tab = page.context.new_page()
                tab.goto(url)
                expect(tab.locator(ROWS)).to_have_count(3)

            stranger = other.new_page()
            stranger.goto(link)
            expect(stranger.get_by_role("alert")).to_contain_text("already used")
            expect(stranger.locator("main")).to_be_hidden()
            stranger.goto(await_output(process, cluster.root / "ui", '"url"')[1]["url"])
            expect(stranger.locator(ROWS)).to_have_count(3)

            # Four tabs share one poller, which pauses for 500 ms between two scrapes of a node.
            def scrapes():
                text = cluster.request(1, "GET", "/metrics")[2].decode()
                return int(re.findall(r'endpoint="metrics",status="200"} (\d+)', text)[0])

            def polls():
                with page.expect_response(lambda r: "status" in r.url and r.status == 200) as got:
                    pass
                return got.value.json()["sequence"]

            first, before = polls(), scrapes()
            wait_for("five polls", lambda: polls() >= first + 5)
            assert scrapes() - before <= polls() - first + 2


def test_names_keys_and_values_are_shown_as_text(current, tmp_path, page, expect):
    rows = {f"user:{number}".encode(): b"Ada" for number in range(60)} | {
        MARKUP.encode(): f"<script>alert(2)</script>{MARKUP}".encode(),
        b"bin\xff\x00": bytes(range(256)),
        "left\u202eright".encode(): b"",
        b"large": "€".encode() * 1_000_000,
    }
    with (tmp_path / "rows.jsonl").open("w") as file:
        for pair in rows.items():
            key, value = (base64.b64encode(data).decode() for data in pair)
            print(json.dumps({"key_base64": key, "value_base64": value}), file=file)
    with cluster_in(current, tmp_path / "cluster", [MARKUP, "b", "c"]) as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", MARKUP, "--mode", "lww")
        cluster.cli("bucket", "create", "carts", "--mode", "siblings")
        cluster.cli("import", "--bucket", MARKUP, tmp_path / "rows.jsonl")
        for fruit in ("apples", "pears"):
            cluster.cli("put", "--bucket", "carts", "cart", fruit)
        with dashboard(cluster) as (_, link):
            page.goto(link)
            expect(page.locator(".legend")).to_contain_text(MARKUP)
            expect(page.locator("#nodes")).to_contain_text(MARKUP)
            page.get_by_role("link", name="Buckets").click()
            expect(bucket_cells(page, MARKUP, "Regions", "Keys")).to_have_text(["all", "64"])
            screenshot(page, "buckets")
            bucket_cells(page, MARKUP, "Name").get_by_role("button").click()

            keys, value = page.locator("#key-list button"), page.locator("#value")
            expect(keys).to_have_count(50)
            page.get_by_role("button", name="Next").click()
            expect(keys).to_have_count(14)
            expect(page.get_by_role("button", name="Next")).to_be_disabled()
            page.get_by_role("button", name="Previous").click()
            expect(keys).to_have_count(50)
            search = page.get_by_label("Key or prefix")
            for name, prefix, shown, content in [
                ("markup", "<", MARKUP, f"<script>alert(2)</script>{MARKUP}"),
                ("binary", "bin", r"bin\xff\x00", "00f0  f0 f1 f2"),
                ("empty", "left", r"left\u{202e}right", "The value is empty"),
                ("large", "large", "large", "Text, 3,000,000 bytes. The first 64 KiB are shown"),
            ]:
                search.fill(prefix)
                search.press("Enter")
                expect(keys).to_have_text([shown])
                keys.press("Enter")
                expect(value).to_contain_text(content)
                screenshot(page, f"value-{name}")
            assert page.locator("main img, main script").count() == 0

            search.fill("missing")
            page.get_by_role("button", name="Open exact key").click()
            expect(value).to_contain_text("The key has no value")
            search.fill("")
            page.get_by_label("Bucket", exact=True).select_option("default")
            expect(page.locator("#key-list")).to_have_text("This bucket is empty.")
            page.get_by_label("Bucket", exact=True).select_option("carts")
            keys.click()
            expect(value.locator("pre")).to_have_count(2)
            assert sorted(value.locator("pre").all_inner_texts()) == ["apples", "pears"]


def test_a_thousand_nodes_can_be_filtered_sorted_and_paged(current, tmp_path, page, expect):
    """First a real view whose nodes are nearly all down, then synthetic figures for that view."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 8192), hard))
    with cluster_in(current, tmp_path / "cluster", ["rack-0"] * 3) as cluster, ExitStack() as ports:
        members = cluster.root / "cluster.toml"
        substitute(members, "partitions = 256", "partitions = 16384")
        with members.open("a") as file:
            for number in range(4, 1001):
                # A port that is bound but not listening refuses connections.
                port = ports.enter_context(socket.socket())
                port.bind(("127.0.0.1", 0))
                file.write(f'[[member]]\nid = "{number:016x}"\nzone = "rack-{number % 20}"\n')
                file.write(f'address = "127.0.0.1:{port.getsockname()[1]}"\n')
        # It does not become ready without half of the others, but it does serve the view.
        cluster.launch(1, current)
        listening = cluster.config(1).with_suffix(".out")
        wait_for("node 1", lambda: '"address"' in listening.read_text())
        with dashboard(cluster) as (_, link):
            with page.expect_response(lambda r: "status" in r.url and r.status == 200) as got:
                page.goto(link)
            assert len(got.value.body()) < 600_000
            status = got.value.json()
            expect(tile(page, "Nodes up")).to_have_text("0 of 1,000")
            expect(page.locator("#problems")).to_contain_text("999 nodes are down")
            screenshot(page, "thousand-down")

    for number, node in enumerate(status["nodes"]):
        disk = {"disk_free_bytes": (2000 - number) << 30, "disk_total_bytes": 2000 << 30}
        rates = {"reads": number, "writes": 0, "p50_us": 200, "p99_us": 900}
        node.update(disk, address=f"kv-{number}.example.net:7400", hints=0, lag_ms=1000)
        node.update(state="up", problems=[], stored_bytes=number << 30, rates=rates)
    status["nodes"][777].update(state="down", problems=[MARKUP], rates=None, address=MARKUP)
    status["nodes"][888].update(state="full", problems=["its disk is full"])
    move = {"partition": 70, "from": [MARKUP], "to": ["kv-1.example.net:7400"], "copied": 0.4}
    left = {"copies_left": 25, "bytes_left": 5 << 30, "seconds_left": 90, "bytes_per_second": 6e7}
    rebalance = {"copies_total": 100, "moving": 1, "moves": [move], **left}
    status.update(outages=[], warnings=[], rebalance=rebalance)
    status["rings"][0]["moving"] = [1]
    headers = {"Age": "0"}
    page.route("**/api/status?*", lambda route: route.fulfill(json=status, headers=headers))

    rows, table = page.locator(ROWS), page.locator("#nodes")
    expect(tile(page, "Nodes up")).to_have_text("998 of 1,000")
    expect(rows).to_have_count(25)
    expect(rows.nth(0)).to_contain_text(MARKUP)
    expect(rows.nth(1)).to_contain_text("kv-888.")
    expect(page.locator("#ring path.zone")).to_have_count(20)
    expect(page.locator("#rebalance")).to_contain_text(f"from {MARKUP} to kv-1.")
    expect(page.get_by_label("Rebalance progress")).to_have_attribute("value", "0.75")
    assert page.locator("*").count() < 5000
    assert page.locator("main img").count() == 0
    screenshot(page, "thousand")
    table.get_by_role("button", name="Ops/s").press("Enter")
    expect(rows.first).to_contain_text("kv-999.")
    table.get_by_role("button", name="Next").press("Enter")
    expect(rows.first).to_contain_text("kv-974.")
    # A refresh keeps the page of the table and the focus.
    status["nodes"][974].update(hints=4321)
    expect(rows.first).to_contain_text("4,321")
    expect(table.get_by_role("button", name="Next")).to_be_focused()
    page.get_by_label("Filter nodes").fill("KV-12")
    expect(rows).to_have_count(11)
    page.get_by_label("Problems only").check()
    expect(table).to_contain_text("Nothing matches")
    page.get_by_label("Filter nodes").fill("")
    expect(rows).to_have_count(2)
    page.get_by_label("Ring layout").select_option("partitions")
    expect(page.locator("#ring-caption")).to_contain_text("One partition in 64 is drawn")
    expect(page.locator("#ring path.moving")).to_have_attribute("d", re.compile("^M"))
    page.set_viewport_size({"width": 390, "height": 800})
    screenshot(page, "thousand-narrow")
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    headers["Age"] = "60"
    expect(page.locator("#health")).to_have_text("Stale")


def test_workers_show_their_backlog_and_last_error(current, page, expect, tmp_path):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        cluster.kill(3)
        cluster.cli("put", "k", "v")
        with dashboard(cluster) as (_, url):
            page.goto(url)
            page.get_by_role("link", name="Workers").click()
            cells = page.locator("#workers tr", has_text=re.compile("^hints")).locator("td")
            expect(cells.nth(3)).to_have_text(re.compile("^[1-9] records$"))
            expect(cells.nth(4)).to_contain_text("a request to node")
            screenshot(page, "workers")


def test_load_names_the_busy_bucket_and_its_certificate(current, page, expect, tmp_path):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "crawler", "--mode", "lww")
        cluster.kill(3)
        with dashboard(cluster) as (_, url):
            page.goto(url)
            page.get_by_role("link", name="Load").click()
            expect(page.locator("#load-state")).to_contain_text("No requests on 2 of 3 nodes")
            again = page.get_by_role("button", name="Sample again")
            again.click()
            while again.is_disabled():
                cluster.cli("put", "k", "v", "--bucket", "crawler")
            expect(page.locator("#load-buckets td").first).to_have_text("crawler")
            expect(page.locator("#load-certificates td").first).to_have_text("admin")
            screenshot(page, "load")


def test_buckets_show_their_limits_and_cache_statistics(current, page, expect, tmp_path):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "pages", "--cache", "10KiB")
        cluster.cli("bucket", "create", "sessions", "--mode", "lww", "--max-bytes", "4KiB")
        for name in ["pages", "sessions"]:
            cluster.cli("put", "k", "v" * 3839, "--bucket", name, "--level", "all")
        cluster.cli("get", "k", "--bucket", "pages")
        with dashboard(cluster) as (_, url):
            page.goto(url)
            page.get_by_role("link", name="Buckets").click()

            def cells(name):
                return bucket_cells(page, name, "Limit", "Used", "Evictions", "Hit ratio")

            dash = "\N{EN DASH}"
            expect(cells("default")).to_have_text(["none", dash, dash, dash])
            expect(cells("sessions")).to_have_text(["4 KiB (quota)", "93.8%", dash, dash])
            expect(page.locator("#buckets .bar.warning")).to_have_text("93.8%")
            screenshot(page, "limits")
            expect(cells("pages")).to_have_text(["10 KiB (evict)", "37.5%", "0", "100%"])
