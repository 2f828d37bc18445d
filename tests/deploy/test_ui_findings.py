"""The dashboard shows the findings of `annulet cluster status`, in Chromium."""

from __future__ import annotations

import browser as fixtures
from browser import ROWS, cluster_in, dashboard, screenshots, tile
from clocks import ClockCluster, compile_shim
from harness import NODES, Cluster, lay_out, substitute, wait_for

playwright, browser, page = fixtures.playwright, fixtures.browser, fixtures.page
expect = fixtures.expect


def check_agreement(cluster, page, expect, problem):
    """Checks that every view is degraded and has the same line for a problem, and returns it."""

    def line(*flags):
        status = cluster.cli("cluster", "status", "--check", *flags, code=1)
        return next((one["text"] for one in status["findings"] if one["problem"] == problem), None)

    expect(page.locator("#health")).to_have_text("Degraded")
    text = wait_for(problem, line)
    wait_for("the summary", lambda: line("--summary") == text)
    for flag in ("--all", "--summary"):
        done = cluster.build.run(
            "cluster", "status", "--check", flag, profile=cluster.profile, code=1
        )
        assert text in done.stdout.splitlines()
    expect(page.locator("#problems")).to_contain_text(text.replace("`", ""))
    return text


def test_clock_skew_degrades_the_cluster_until_the_clock_is_right(current, tmp_path, page, expect):
    lay_out(current, tmp_path / "cluster")
    with ClockCluster(current, tmp_path / "cluster", compile_shim(tmp_path)) as cluster:
        cluster.start(*NODES)
        cluster.await_agreement()
        with dashboard(cluster) as (_, link):
            page.goto(link)
            expect(page.locator("#health")).to_have_text("Healthy")
            cluster.skew(3, 5)
            text = check_agreement(cluster, page, expect, "clock_skew")
            assert text.startswith(f"{cluster.addresses[3]}: clock skew")
            expect(page.locator(ROWS).first).to_contain_text("synchronise its clock")
            screenshots(page, "clock-skew")
            cluster.set_clocks(0, 3)
            expect(page.locator("#health")).to_have_text("Healthy")
            cluster.cli("cluster", "status", "--check")


def test_a_full_disk_is_shown_with_its_remedy(current, tmp_path, page, expect):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        substitute(
            cluster.config(2), r"disk_reserve_bytes = \d+", f"disk_reserve_bytes = {1 << 50}"
        )
        cluster.start(*NODES)
        with dashboard(cluster) as (_, link):
            page.goto(link)
            text = check_agreement(cluster, page, expect, "disk_full")
            assert text.startswith(f"{cluster.addresses[2]}: its disk is full")
            expect(tile(page, "Nodes up")).to_have_text("2 of 3")
            expect(page.locator(ROWS).first.locator(".pill")).to_have_text("full")
            expect(page.locator(ROWS).first).to_contain_text("enlarge the disk")
            screenshots(page, "disk-full")


def test_a_full_quota_is_a_note(current, tmp_path, page, expect):
    with cluster_in(current, tmp_path / "cluster", "abc") as cluster:
        cluster.start(*NODES)
        cluster.cli("bucket", "create", "small", "--mode", "lww", "--max-bytes", "1MiB")
        put = ["put", "--bucket", "small", "--timeout", "1s"]
        keys = iter(range(1000))

        def is_refused():
            done = current.run(*put, next(keys), "v" * 100_000, profile=cluster.profile, code=None)
            return "quota" in done.stderr

        wait_for("a refusal", is_refused)
        with dashboard(cluster) as (_, link):
            page.goto(link)
            expect(page.locator("#problems")).to_contain_text("the quota is full in bucket small")
            expect(page.locator("#health")).to_have_text("Healthy")
            cluster.cli("cluster", "status", "--check")
            screenshots(page, "quota")


def test_regions_show_their_rings_and_their_lag(current, tmp_path, page, expect):
    lay_out(current, tmp_path / "cluster", nodes=6, regions="eu,us")
    with Cluster(current, tmp_path / "cluster") as cluster:
        cluster.start(*range(1, 7))
        members = cluster.cli("cluster", "status")["members"]
        regions = {one["address"]: one["region"] for one in members}
        far = [node for node, address in cluster.addresses.items() if regions[address] == "us"]
        with dashboard(cluster) as (_, link):
            page.goto(link)
            expect(page.locator("#health")).to_have_text("Healthy")
            to_eu, to_us = (
                page.locator("#tiles div", has_text=f"Lag to {to}") for to in ("eu", "us")
            )
            expect(to_eu).to_contain_text("0 B waiting")
            expect(to_us).to_contain_text("0 B waiting")
            expect(page.locator(ROWS, has_text="us /")).to_have_count(3)
            screenshots(page, "regions")
            cluster.kill(far[0])
            check_agreement(cluster, page, expect, "down")
            expect(to_eu).to_contain_text("unknown for 1 node")
            expect(to_us).to_contain_text("0 B waiting")
            screenshots(page, "regions-down")
