"""Clicks through `annulet ui` in headless Chromium. Screenshots go to target/dashboard."""

from __future__ import annotations

import re
import resource
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import browser as fixtures
from browser import (
    MARKUP,
    NARROW,
    ROWS,
    bucket_cells,
    client_profile,
    cluster_in,
    dashboard,
    screenshot,
    screenshots,
    tile,
    visit,
)
from harness import (
    NODES,
    PATIENCE,
    ROOT,
    Build,
    await_output,
    running,
    substitute,
    wait_for,
)

playwright, browser, page = fixtures.playwright, fixtures.browser, fixtures.page
expect, cluster = fixtures.expect, fixtures.cluster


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
                expect(problems).to_contain_text(f"{cluster.addresses[2]}: down or unreachable")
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
            expect(page.locator("#problems")).to_contain_text("and 989 more: down")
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
