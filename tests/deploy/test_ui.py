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
            visit(page, "Buckets")
            expect(bucket_cells(page, MARKUP, "Name").locator(".pill")).to_have_text("moving")
            expect(page.locator("#buckets .pill")).to_have_count(1)
            assert page.locator("main img").count() == 0

            cluster.start(3)
            expect(bucket_cells(page, MARKUP, "Replicas")).to_have_text("2")
            expect(page.locator("#buckets .pill")).to_have_count(0)
            visit(page, "Cluster")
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
            visit(page, "Buckets")
            expect(bucket_cells(page, MARKUP, "Regions", "Keys")).to_have_text(["all", "64"])
            screenshot(page, "buckets")
            bucket_cells(page, MARKUP, "Name").get_by_role("link").click()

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
    status.update(down=[], outages=[], warnings=[], rebalance=rebalance)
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
    screenshots(page, "thousand-filtered")
    headers["Age"] = "60"
    expect(page.locator("#health")).to_have_text("Stale")


def test_workers_show_their_backlog_and_last_error(current, page, expect, tmp_path):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        cluster.kill(3)
        cluster.cli("put", "k", "v")
        with dashboard(cluster) as (_, url):
            page.goto(url)
            visit(page, "Workers")
            cells = page.locator("#workers tr", has_text=re.compile("^hints")).locator("td")
            expect(cells.nth(3)).to_have_text(re.compile("^[1-9] records$"))
            expect(cells.nth(4)).to_contain_text("a request to node")
            expect(cells.first).to_contain_text("Delivers writes")
            expect(page.locator("#workers .muted:empty")).to_have_count(0)
            screenshots(page, "workers")
            page.set_viewport_size(NARROW)
            assert cells.first.bounding_box()["height"] < 130


def test_load_names_the_busy_bucket_and_its_certificate(current, page, expect, tmp_path):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "crawler", "--mode", "lww")
        cluster.kill(3)
        with dashboard(cluster) as (_, url):
            page.goto(url)
            visit(page, "Load")
            expect(page.locator("#load-state")).to_contain_text("No requests on 2 of 3 nodes")
            again = page.get_by_role("button", name="Sample again")
            again.click()
            key = "session:0123456789abcdefghijklmnop"
            while again.is_disabled():
                cluster.cli("put", key, "v", "--bucket", "crawler")
            expect(page.locator("#load-buckets td").first).to_have_text("crawler")
            expect(page.locator("#load-certificates td").first).to_have_text("admin")
            screenshots(page, "load")
            page.get_by_role("button", name="session:01234567...mnop").click()
            expect(page.locator("#value dd").first).to_have_text(key)
            assert "session" not in page.url

            # The nodes still take the sample of the page before.
            with page.expect_request("**/api/load?*"):
                visit(page, "Load")
            page.reload()
            expect(page.locator("#load-state")).to_contain_text("on 2 of 3 nodes")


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
            visit(page, "Buckets")

            def cells(name):
                return bucket_cells(page, name, "Limit", "Used", "Evictions", "Hit ratio")

            dash = "\N{EN DASH}"
            expect(cells("default")).to_have_text(["none", dash, dash, dash])
            expect(cells("sessions")).to_have_text(["4 KiB (quota)", "93.8%", dash, dash])
            expect(page.locator("#buckets .bar.warning")).to_have_text("93.8%")
            screenshot(page, "limits")
            expect(cells("pages")).to_have_text(["10 KiB (evict)", "37.5%", "0", "100%"])


@pytest.fixture
def cluster(current, tmp_path):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        yield cluster


def test_a_revoked_certificate_shows_the_reason_until_it_is_replaced(cluster, page, expect):
    profile = client_profile(cluster, "shop")
    cluster.await_feature_level(cluster.build)
    with dashboard(cluster, profile) as (_, link):
        page.goto(link)
        health, notice = page.locator("#health"), page.get_by_role("alert")
        expect(health).to_have_text("Healthy")
        cluster.cli("cert", "revoke", cluster.root / "certs/shop.pem")
        expect(notice).to_contain_text("the certificate of `shop` was revoked")
        expect(notice).to_contain_text("to do: use a profile")
        expect(health).to_have_text("Stale")
        screenshots(page, "revoked")
        page.reload()
        expect(notice).to_contain_text("was revoked")
        expect(page.locator("main")).to_be_hidden()
        client_profile(cluster, "shop", "--force")
        expect(health).to_have_text("Healthy")
        expect(notice).to_be_hidden()


def test_a_scoped_certificate_leaves_the_health_unknown(cluster, page, expect):
    profile = client_profile(cluster, "shop", "--read", "carts")
    with dashboard(cluster, profile) as (_, link):
        page.goto(link)
        expect(page.locator("#health")).to_have_text("Health unknown")
        role = "require role client or admin"
        expect(page.locator("#problems")).to_contain_text(role)
        assert role in cluster.build.run("cluster", "status", profile=profile).stdout
        screenshots(page, "scoped")
        for name in ("Buckets", "Workers"):
            visit(page, name)
            expect(page.locator(".advice:visible")).to_contain_text(role)
        visit(page, "Keys")
        expect(page.locator("#key-list")).to_contain_text("a profile that has access to this")


def test_a_node_that_is_down_has_the_same_remedy_as_in_the_cli(cluster, page, expect):
    def line_of_status(*flags):
        status = cluster.build.run("cluster", "status", *flags, profile=cluster.profile).stdout
        return next((line for line in status.splitlines() if "down or unreachable" in line), "")

    cluster.kill(3)
    with dashboard(cluster) as (_, link):
        page.goto(link)
        line = line_of_status()
        assert "start it" in line
        assert "`annulet node leave NODE`" in line
        expect(page.locator("#problems li").first).to_have_text(line.replace("`", ""))
        wait_for("the summary", lambda: line_of_status("--summary") == line)
        expect(page.locator("#tiles div", has_text="Data")).to_contain_text("unknown for 1 node")
        screenshots(page, "down")


def test_each_sibling_shows_its_own_expiry(cluster, page, expect):
    cluster.cli("bucket", "create", "carts", "--mode", "siblings")
    cluster.cli("put", "--bucket", "carts", "cart", "apples")
    cluster.cli("put", "--bucket", "carts", "cart", "pears", "--ttl", "1h")
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Keys")
        page.get_by_role("button", name="cart", exact=True).click()
        for value, expiry in [("apples", "Never expires"), ("pears", "Expires at 2")]:
            expect(page.locator(f'#value p:has(+ pre:text("{value}"))')).to_contain_text(expiry)
        screenshots(page, "siblings")


def test_a_group_is_browsed_in_either_order(cluster, page, expect):
    cluster.await_feature_level(cluster.build)
    cluster.cli("bucket", "create", "chats", "--mode", "lww", "--group-by", "/")
    for key in ["a/1", "a/2", "a/3", "b/1"]:
        cluster.cli("put", key, "v", "--bucket", "chats")
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Buckets")
        expect(bucket_cells(page, "chats", "Groups")).to_contain_text("/")
        page.get_by_role("link", name="chats").click()
        keys, search = page.locator("#key-list button"), page.get_by_label("Key or prefix")
        expect(keys).to_have_count(4)
        expect(page.get_by_label("Reverse")).to_be_hidden()
        search.fill("a/")
        page.get_by_label("Start after").fill("a/3")
        page.get_by_label("Reverse").check()
        expect(keys).to_have_text(["a/2", "a/1"])
        page.reload()
        expect(keys).to_have_text(["a/2", "a/1"])
        expect(page.locator("#key-order")).to_have_text("in reverse key order")
        screenshots(page, "group")
        page.get_by_label("Start after").fill("b/1")
        search.press("Enter")
        for step in (lambda: None, page.reload):
            step()
            expect(page.locator("#key-list")).to_contain_text("Start after needs a whole key")
        search.fill("")
        search.press("Enter")
        expect(keys).to_have_count(4)


def test_back_and_reload_keep_the_bucket_prefix_page_and_key(cluster, page, expect):
    users = "users &?#=%`"
    for name in (users, "carts"):
        cluster.cli("bucket", "create", name, "--mode", "lww")
    pairs = [f"a+b {number}=v" for number in range(110)]
    cluster.build.run("mput", "--bucket", users, *pairs, "z=v", profile=cluster.profile)
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Buckets")
        page.get_by_role("link", name=users).click()
        bucket, search = page.get_by_label("Bucket", exact=True), page.get_by_label("Key or prefix")
        keys = page.locator("#key-list button")
        search.fill("a+b ")
        search.press("Enter")
        for _ in range(2):
            page.get_by_role("button", name="Next").click()
        expect(keys).to_have_count(10)
        key = keys.last.inner_text()
        keys.last.click()
        bucket.select_option("carts")
        expect(keys).to_have_count(0)
        for step in (page.go_back, page.reload, lambda: (visit(page, "Load"), visit(page, "Keys"))):
            step()
            expect(bucket).to_have_value(users)
            expect(search).to_have_value("a+b ")
            expect(page.locator("#key-page")).to_have_text("Page 3")
            expect(page.locator("#key-list [aria-current]")).to_have_text(key)
            expect(page.locator("#value dd").first).to_have_text(key)
            assert "key=" not in page.url and "cursor=" not in page.url
        page.get_by_role("button", name="First page").click()
        expect(keys).to_have_count(50)

        # A bookmark of 0.8.0.
        page.goto(page.url + "&key=z")
        expect(page.locator("#value dd").first).to_have_text("z")
        assert "key=" not in page.url

        cluster.cli("bucket", "delete", users, "--yes")
        page.reload()
        expect(page.locator("#key-list")).to_contain_text(f"`{users}` does not exist")
        expect(bucket).to_have_value(users)


def test_a_reload_keeps_the_filters_and_the_order(cluster, page, expect):
    with dashboard(cluster) as (_, link):
        page.goto(link)
        page.get_by_label("Zone", exact=True).select_option("b")
        page.get_by_label("Filter nodes").fill("up")
        page.get_by_label("Ring layout").select_option("partitions")
        for _ in range(2):
            page.get_by_role("button", name="Share").click()
        page.reload()
        expect(page.locator(ROWS)).to_contain_text([cluster.addresses[2]])
        expect(page.locator(ROWS)).to_have_count(1)
        expect(page.get_by_label("Filter nodes")).to_have_value("up")
        expect(page.locator("#ring-caption")).to_contain_text("Partitions in hash order")
        expect(page.locator('#nodes [aria-sort="ascending"]')).to_have_text("Share")
        visit(page, "Buckets")
        page.get_by_label("Filter buckets").fill("none")
        page.reload()
        expect(page.locator("#buckets")).to_contain_text("Nothing matches the filter")
        # A link that was mistyped still opens the page.
        page.goto(link.partition("#")[0] + "#cluster?zone=x&nodes-page=-x&nodes-sort=%&ring=%ff")
        expect(page.locator(ROWS)).to_have_count(3)


def test_a_displayed_key_is_found_when_it_is_pasted(cluster, tmp_path, page, expect):
    names = {
        rb"C:\dir\file": r"C:\dir\file",
        rb"\\host\x64": r"\\host\x64",
        rb"a\xff\u{9}": r"a\x5cxff\x5cu{9}",
        b"a\xff\t\\\xfe": r"a\xff\x09\\xfe",
        "é\n\u00a0😀 ".encode(): r"é\u{a}\u{a0}😀 ",
    }
    with (tmp_path / "rows.jsonl").open("w") as file:
        for key in names:
            row = {"key_base64": base64.b64encode(key).decode(), "value": key.hex()}
            print(json.dumps(row), file=file)
    cluster.cli("import", tmp_path / "rows.jsonl")
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Keys")
        keys, search = page.locator("#key-list button"), page.get_by_label("Key or prefix")
        expect(keys).to_have_count(len(names))
        assert sorted(keys.all_text_contents()) == sorted(names.values())
        for key, name in names.items():
            search.fill(name)
            search.press("Enter")
            expect(keys).to_have_text([name])
            page.get_by_role("button", name="Open exact key").click()
            expect(page.locator("#value pre")).to_have_text(key.hex())
        search.fill(r"C:\x86")
        page.get_by_role("button", name="Open exact key").click()
        expect(page.locator("#value")).to_contain_text(r"write \x5c for their backslash")


def test_a_narrow_screen_scrolls_to_what_was_chosen(cluster, page, expect):
    cluster.cli("put", "k", "v")
    page.set_viewport_size(NARROW | {"height": 600})
    with dashboard(cluster) as (_, link):
        page.goto(link)
        page.locator(".legend").get_by_role("button", name=cluster.addresses[2]).click()
        expect(page.locator(ROWS)).to_be_in_viewport()
        visit(page, "Keys")
        page.locator("#key-list button").click()
        expect(page.locator("#value pre")).to_be_in_viewport(ratio=1)
        page.screenshot(path=ROOT / "target/dashboard/tapped.png")
        page.reload()
        expect(page.locator("#value pre")).to_be_in_viewport(ratio=1)


def test_long_names_keys_and_ttls_can_be_read_at_both_widths(cluster, page, expect):
    name, group = "checkout-sessions-of-europe", "tenant:0123456789abcdef:user:0123456789abcdef/"
    cluster.cli("bucket", "create", name, "--mode", "lww", "--ttl", "1501m")
    cluster.cli("put", group + "first", "v", "--bucket", name)
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Buckets")
        expect(bucket_cells(page, name, "TTL")).to_have_text("1 d 1 h 1 min")
        named = page.get_by_role("link", name=name)
        assert named.bounding_box()["height"] < 30
        screenshots(page, "long-names")
        page.set_viewport_size(NARROW)
        page.get_by_role("button", name="Hit ratio").scroll_into_view_if_needed()
        expect(named).to_be_in_viewport(ratio=1)
        named.click()
        key = page.locator("#key-list button")
        expect(key).to_have_text(group + "first")
        assert key.evaluate("key => key.scrollWidth <= key.clientWidth")
        screenshot(page, "long-keys-narrow")


def test_the_key_list_is_one_stop_with_arrow_keys(cluster, page, expect):
    cluster.build.run("mput", *(f"k{number}=v" for number in range(5)), profile=cluster.profile)
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Keys")
        keys = page.locator("#key-list button")
        expect(keys).to_have_count(5)
        page.get_by_role("button", name="Open exact key").focus()
        for pressed, at in [("Tab", 0), ("ArrowUp", 0), ("ArrowDown", 1), ("End", 4), ("Home", 0)]:
            page.keyboard.press(pressed)
            expect(keys.nth(at)).to_be_focused()
        page.keyboard.press("Tab")
        expect(page.locator("#key-previous")).to_be_focused()


def test_keys_return_with_their_nodes(cluster, page, expect):
    cluster.cli("put", "k", "v", "--level", "all")
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Keys")
        page.locator("#key-list button").click()
        cluster.kill(*NODES)
        page.reload()
        expect(page.locator("#page-keys .error")).to_have_count(2)
        cluster.start(*NODES)
        expect(page.locator("#key-list button")).to_have_text("k")
        expect(page.locator("#value pre")).to_have_text("v")


def test_a_page_without_data_names_the_cause(cluster, page, expect):
    with dashboard(cluster, client_profile(cluster, "shop")) as (_, link):
        page.goto(link)
        advice = page.locator(".advice:visible")
        visit(page, "Load")
        expect(advice).to_contain_text("with a profile that has role admin")
        screenshots(page, "load-refused")
        cluster.kill(*NODES)
        for name in ("Buckets", "Workers"):
            visit(page, name)
            expect(advice).to_contain_text(re.compile("3 of 3 nodes did not report.*refused"))
        expect(page.locator("#workers .empty")).to_have_text("No node has reported its workers.")
        screenshots(page, "workers-down")
        for name in ("Load", "Keys"):
            visit(page, name)
            expect(page.locator(".page:visible")).to_contain_text(
                "The Cluster page shows what to do", use_inner_text=True
            )


def test_the_focus_stays_on_its_row_or_button(cluster, page, expect):
    for number in range(25):
        cluster.cli("bucket", "create", f"z{number}", "--mode", "lww")
    cluster.build.run("mput", *(f"k{number}=v" for number in range(60)), profile=cluster.profile)
    with dashboard(cluster) as (_, link):
        page.goto(link)
        visit(page, "Buckets")
        names, focused = page.locator("#buckets a"), page.locator(":focus")
        expect(names.first).to_have_text("default")
        following = page.get_by_role("button", name="Next")
        following.press("Enter")
        expect(names).to_have_count(1)
        expect(following).to_be_focused()
        page.get_by_role("button", name="Previous").press("Enter")
        names.first.focus()
        cluster.cli("put", "k", "v" * 10_000, "--bucket", "z3")
        expect(names.first).to_have_text("z3")
        expect(focused).to_have_text("default")

        page.keyboard.press("Enter")
        expect(focused).to_have_id("page-keys")
        keys = page.locator("#key-list button")
        expect(keys).to_have_count(50)
        following.press("Enter")
        expect(keys).to_have_count(10)
        expect(following).to_be_focused()
        keys.last.press("Enter")
        expect(page.locator("#value pre")).to_have_text("v")
        expect(keys.last).to_be_focused()

        visit(page, "Load")
        again = page.get_by_role("button", name="Sample again")
        expect(again).to_be_enabled()
        again.press("Enter")
        expect(again).to_be_enabled()
        expect(again).to_be_focused()

        visit(page, "Buckets")
        names.first.focus()
        cluster.cli("bucket", "delete", "z3", "--yes")
        expect(focused).to_have_id("buckets")
