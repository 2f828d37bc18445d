"""What the session adapters store, renew and cost, with two processes of each framework."""

import time
from contextlib import ExitStack
from functools import partial

import annulet.sync
import pytest

from browser import ADA, BUY, FRAMEWORKS, LIFETIME, LOGOUT, WITH_USER_FIELDS, Browser, logged_in
from harness import NODES, wait_for

# These do not extend an unchanged session.
NOT_RENEWING = ("django", "axum")


@pytest.fixture(scope="module", params=FRAMEWORKS)
def framework(request):
    return request.param


@pytest.fixture
def site(framework, start_site):
    return partial(start_site, framework)


def only_own_cookie(framework):
    if framework not in (*WITH_USER_FIELDS, "fastify"):
        pytest.skip("the framework sets the cookie")


def operations(cluster, kind):
    return sum(cluster.metric(node, f"annulet_{kind}_total") for node in NODES)


def test_a_visit_without_a_session_stores_nothing(site, bucket):
    browser = Browser()
    assert (browser.visit(site()), browser.cookie, list(bucket.scan())) == ({}, "", [])


@pytest.mark.parametrize("steps", [[], [BUY], [("set", {"user": "Eve"})]], ids=str)
def test_a_slow_request_leaves_no_record_after_a_logout(site, bucket, steps):
    browser = logged_in(site())
    with browser.slowly(site(interval=0), *steps):
        browser.visit(site("second"), LOGOUT)
    assert list(bucket.scan()) == []


def test_a_session_is_one_record_of_about_its_own_size(site, bucket):
    browser = Browser()
    for step in [BUY, ("login", "Ada"), ("regenerate", None), *[("pad", 600_000)] * 5]:
        browser.visit(site(), step)
    (entry,) = bucket.scan_entries()
    assert 600_000 < len(entry.value) < 601_000


def test_a_session_is_valid_only_under_its_own_cookie(site):
    shop, admin = site(), site(COOKIE="admin")
    customer, operator = logged_in(shop), logged_in(admin)
    assert customer.visit(shop) == operator.visit(admin) == ADA
    (name, _, value), (_, _, other) = (one.cookie.partition("=") for one in (customer, operator))
    assert Browser(f"admin={value}").visit(admin) == {}
    for forged in (other, f"{other}.admin", f"admin:{other}"):
        assert Browser(f"{name}={forged}").visit(shop) == {}


def test_an_lww_bucket_needs_approximate(site, cluster):
    with annulet.sync.connect(profile=str(cluster.profile), timeout=30) as client:
        client.bucket("default").clear()
        assert Browser().attempt(site(bucket="default"), BUY)[0] >= 500
        assert list(client.bucket("default").scan()) == []
    approximate = site(bucket="default", APPROXIMATE="")
    browser = logged_in(approximate)
    assert browser.attempt(site(bucket="default"), BUY)[0] >= 500
    assert browser.visit(approximate, BUY) == browser.visit(approximate) == ADA | BUY[1]


def test_a_page_view_costs_one_read(site, framework, cluster, bucket):
    browser, views = logged_in(site()), 30
    reads, writes = operations(cluster, "reads"), operations(cluster, "writes")
    for _ in range(views):
        assert browser.visit(site()) == ADA
    # A read asks two or three replicas, and the login's last writes may still be arriving.
    gets = 2 if framework == "fastify-store" else 1
    assert 2 * views <= operations(cluster, "reads") - reads < 3.5 * gets * views
    assert operations(cluster, "writes") - writes < views


def test_no_session_ends_before_its_lifetime_has_passed(site, framework, bucket):
    began = time.time()
    browser = logged_in(site())
    (key,) = bucket.scan()
    spare = 0 if framework in NOT_RENEWING else 600
    assert began - 2 < bucket.get(key).expires_at - LIFETIME - spare < time.time() + 2
    # Express renews its cookie only with `rolling`, and then on every request.
    assert browser.cookie_expires > began - 2 + LIFETIME + spare * (framework != "express")


def test_parallel_requests_renew_a_session_once(site, framework, bucket):
    browser = logged_in(site())
    (key,) = bucket.scan()
    bucket.touch(key, ttl=LIFETIME / 2)
    began, expiries = time.time(), set()
    with ExitStack() as requests:
        for _ in range(4):
            requests.callback(lambda: expiries.add(bucket.get(key).expires_at))
            requests.enter_context(browser.slowly(site()))
    (expiry,) = expiries
    assert (expiry > began + LIFETIME) == (framework not in NOT_RENEWING)


def test_a_response_that_sets_the_cookie_is_private(site, framework, bucket):
    only_own_cookie(framework)
    browser = Browser()
    for steps in ([("login", "Ada")], [BUY], []):
        for key in bucket.scan():
            bucket.touch(key, ttl=LIFETIME / 2)
        assert browser.attempt(site(), *steps, cache="public, max-age=60, s-maxage=600")[0] == 200
        headers = browser.last_headers
        assert headers["Set-Cookie"]
        assert headers["Cache-Control"] == "private, max-age=60"
        assert headers["CDN-Cache-Control"] is headers["Surrogate-Control"] is None


def test_exactly_the_requests_that_use_a_session_renew_it(site, framework, bucket):
    only_own_cookie(framework)
    browser, began = logged_in(site()), time.time()
    (key,) = bucket.scan()
    bucket.touch(key, ttl=LIFETIME / 2)
    assert browser.request(site(), "/asset" if framework == "fastify" else "/about")[0] == 200
    assert browser.last_headers["Set-Cookie"] is None
    assert bucket.get(key).expires_at < began + LIFETIME
    browser.cookie_expires = None
    browser.attempt(site(), cache="max-age=1")
    assert min(browser.cookie_expires, bucket.get(key).expires_at) > began + LIFETIME


def test_replacing_the_session_object_logs_out(site, framework):
    if framework not in ("fastapi", "starlette"):
        pytest.skip("the framework owns the session object")
    browser = logged_in(site())
    stolen = Browser(browser.cookie)
    browser.visit(site(), ("replace", {"session": {}}))
    assert browser.visit(site()) == stolen.visit(site()) == {}


def test_an_idle_session_ends(site, bucket):
    browser = Browser()
    browser.visit(site(lifetime=2), BUY)
    assert browser.cookie_expires
    wait_for("the expiry", lambda: not list(bucket.scan()))
    assert browser.visit(site()) == {}


def test_one_dead_node_fails_nothing_and_an_outage_logs_no_one_out(site, cluster):
    browser, impatient = logged_in(site()), site(timeout_ms=3_000)
    wait_for("the connection", lambda: browser.attempt(impatient)[0] == 200)
    with ExitStack() as restarts:
        with browser.slowly(impatient, ("set", {"cart": "lost"})) as save:
            cluster.kill(1)
            restarts.callback(cluster.start, 1)
            assert browser.visit(site(), BUY) == browser.visit(site("second")) == ADA | BUY[1]
            cookie = browser.cookie
            cluster.kill(2)
            restarts.callback(cluster.start, 2)
        assert save.result()[0] >= 500
        assert browser.attempt(impatient)[0] >= 500
        assert browser.request(impatient, "/about")[0] == 200
    assert browser.cookie == cookie
    wait_for("the recovery", lambda: browser.attempt(impatient)[0] == 200)
    assert browser.visit(site())["user"] == "Ada"
