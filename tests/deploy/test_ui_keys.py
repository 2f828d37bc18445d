"""The key browser of `annulet ui`, in headless Chromium."""

from __future__ import annotations

import base64
import json

import browser as fixtures
from browser import (
    MARKUP,
    NARROW,
    bucket_cells,
    cluster_in,
    dashboard,
    screenshot,
    screenshots,
    visit,
)
from harness import NODES

playwright, browser, page = fixtures.playwright, fixtures.browser, fixtures.page
expect, cluster = fixtures.expect, fixtures.cluster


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
