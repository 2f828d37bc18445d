"""What every session adapter promises, over HTTP and with two processes of each framework."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import annulet.sync
import pytest

from browser import LIFETIME, Browser
from harness import NODES, wait_for

LOGOUT = ("logout", None)
BUY = ("set", {"cart": ["tent"]})
ADA = {"user": "Ada"}
# These do not extend an unchanged session.
NOT_RENEWING = ("django", "axum")
# These have no call for a login, so every new value gets a new cookie.
ROTATING = ("flask", "fastapi", "starlette")
slow_steps = pytest.mark.parametrize("steps", [[], [BUY]], ids=["unchanged", "changed"])


@pytest.fixture
def bucket(cluster):
    with annulet.sync.connect(profile=str(cluster.profile), timeout=30) as client:
        client.bucket("web").clear()
        yield client.bucket("web")


def logged_in(port, user="Ada"):
    browser = Browser()
    browser.visit(port, ("login", user))
    return browser


def only_rotating(framework):
    if framework not in ROTATING:
        pytest.skip("the framework has a call for a login")


def only_own_cookie(framework):
    if framework not in (*ROTATING, "fastify"):
        pytest.skip("the framework sets the cookie")


def operations(cluster, kind):
    return sum(cluster.metric(node, f"annulet_{kind}_total") for node in NODES)


def test_a_login_is_shared_by_processes_until_the_logout(site):
    browser = logged_in(site())
    cookie = browser.cookie
    assert browser.visit(site("second")) == ADA
    assert Browser().visit(site()) == {}
    browser.visit(site("second"), LOGOUT)
    assert Browser(cookie).visit(site()) == {}


def test_a_visit_without_a_session_stores_nothing(site, bucket):
    browser = Browser()
    assert (browser.visit(site()), browser.cookie, list(bucket.scan())) == ({}, "", [])


def test_a_cookie_from_before_the_login_is_not_logged_in(site):
    browser = Browser()
    browser.visit(site(), BUY)
    planted = Browser(browser.cookie)
    browser.visit(site(), ("login", "Ada"))
    assert "user" not in planted.visit(site())


@pytest.mark.parametrize("before", [BUY[1], {"account": None}, {"account": "Eve"}], ids=json.dumps)
@pytest.mark.parametrize("start", [[], [LOGOUT]], ids=["kept", "cleared"])
def test_a_login_in_any_field_is_hidden_from_earlier_cookies(site, framework, before, start):
    only_rotating(framework)
    browser = Browser()
    browser.visit(site(), ("set", before))
    planted = Browser(browser.cookie)
    browser.visit(site(), *start, ("set", {"account": "Ada"}))
    for steps in ([], [("set", {"seen": 1})], []):
        assert planted.visit(site("second"), *steps).get("account") != "Ada"
        assert browser.visit(site())["account"] == "Ada"


def test_a_login_that_races_a_planted_cookie_is_hidden_from_it(site, framework):
    only_rotating(framework)
    browser = Browser()
    browser.visit(site(), ("set", {"seen": 0}))
    planted = Browser(browser.cookie)
    with browser.slowly(site(), ("set", {"account": "Ada", "seen": 1})):
        planted.visit(site("second"), ("set", {"seen": 2}))
    assert planted.visit(site()) == {"seen": 2}
    assert browser.visit(site()) == {"account": "Ada", "seen": 1}


def test_a_removal_for_one_user_does_not_apply_to_another(site, framework):
    only_rotating(framework)
    first = Browser()
    first.visit(site(), ("set", {"account": "Ada", "seen": "needs a second factor"}))
    second = Browser(first.cookie)
    second.visit(site(), ("set", {"account": "Eve"}))
    second.visit(site(), ("remove", "seen"))
    assert first.visit(site()) != {"account": "Ada"}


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


def test_a_lost_response_logs_no_one_out(site):
    browser = Browser()
    browser.visit(site(), ("set", {"account": "token 1"}))
    Browser(browser.cookie).visit(site(), ("set", {"account": "token 2"}))
    assert "account" in browser.visit(site())
    browser.visit(site(), ("set", {"account": "token 3"}))
    assert browser.visit(site()) == {"account": "token 3"}


@pytest.mark.parametrize("logout", [LOGOUT, ("remove", "user"), ("set", {"user": None})], ids=str)
@pytest.mark.parametrize("which", [0, 1], ids=["earlier", "later"])
def test_a_logout_through_either_cookie_ends_both(site, logout, which):
    browser = logged_in(site())
    both = [Browser(browser.cookie), browser]
    browser.visit(site(), BUY)
    copies = [Browser(one.cookie) for one in both]
    both[which].visit(site(), logout)
    assert [one.visit(site()).get("user") for one in both + copies] == [None] * 4


@pytest.mark.parametrize("kind", ["ended", "empty", "oversized", "odd"])
def test_an_unknown_id_is_never_adopted(site, kind):
    browser = logged_in(site())
    name, _, ended = browser.cookie.partition("=")
    browser.visit(site(), LOGOUT)
    value = {"ended": ended, "empty": "", "oversized": "x" * 5_000, "odd": "%00%ff../é"}[kind]
    browser = Browser(f"{name}={value}")
    assert browser.visit(site(), BUY) == browser.visit(site()) == BUY[1]
    assert Browser(f"{name}={value}").visit(site()) == {}


@slow_steps
@pytest.mark.parametrize("interval", [0, 600])
def test_a_slow_request_undoes_no_logout(site, bucket, steps, interval):
    browser = logged_in(site())
    cookie = browser.cookie
    with browser.slowly(site(interval=0) if interval == 0 else site(), *steps):
        browser.visit(site("second"), LOGOUT)
    assert Browser(cookie).visit(site()) == browser.visit(site()) == {}
    assert list(bucket.scan()) == []


def test_a_slow_edit_of_a_user_without_an_id_undoes_no_logout(site):
    browser = logged_in(site(), {"name": "Ada"})
    with browser.slowly(site(), ("set", {"user": {"name": "Ada", "theme": "dark"}})):
        browser.visit(site("second"), LOGOUT)
    assert browser.visit(site()) == {}


@slow_steps
@pytest.mark.parametrize("user", [None, "Grace", {"id": 2}, {"name": "Grace"}], ids=json.dumps)
def test_a_slow_request_does_not_log_the_previous_user_in(site, framework, steps, user):
    browser = logged_in(site())
    slow = Browser(browser.cookie)
    with slow.slowly(site(), *steps):
        browser.visit(site("second"), ("set", {"user": user}))
    assert browser.visit(site()) == {"user": user}
    # A replaced value may be a refreshed token, which requests with the old cookie still need.
    assert (slow.visit(site()).get("user") == "Ada") == (framework in ROTATING and bool(user))


@pytest.mark.parametrize("edit", [BUY, ("set", {"account": {"id": 1, "theme": "dark"}})], ids=str)
@pytest.mark.parametrize(
    "change",
    [("remove", "account"), ("set", {"account": False}), ("set", {"account": {"id": 2}})],
    ids=str,
)
def test_a_slow_save_restores_no_field(site, edit, change):
    browser = Browser()
    browser.visit(site(), ("set", {"account": {"id": 1}, "seen": 0}))
    with browser.slowly(site(), edit):
        expected = browser.visit(site("second"), change)
    assert browser.visit(site()) == expected


@pytest.mark.parametrize(
    ("logout", "left"),
    [
        (("remove", "account"), None),
        (("set", {"account": {}}), {}),
        (("set", {"account": None}), None),
    ],
    ids=str,
)
def test_a_slow_logout_holds_although_the_session_has_changed(site, logout, left):
    browser = Browser()
    browser.visit(site(), ("set", {"account": {"id": 1}, "seen": 0}))
    with browser.slowly(site(), logout):
        browser.visit(site("second"), ("set", {"seen": 1}))
    assert browser.visit(site()).get("account") == left


@slow_steps
def test_a_slow_request_from_before_a_login_logs_no_one_out(site, framework, steps):
    browser = Browser()
    browser.visit(site(), ("set", {"seen": 0}))
    with browser.slowly(site(interval=0), *steps):
        browser.visit(site("second"), ("set", {"account": "Ada"}))
    is_merged = steps and framework not in ROTATING
    assert browser.visit(site()) == {"seen": 0, "account": "Ada"} | (BUY[1] if is_merged else {})


def test_a_field_that_every_request_sets_drops_no_save(site):
    browser = logged_in(site())
    with browser.slowly(site(), BUY, ("set", {"seen": "slow"})):
        for poll in range(40):
            browser.visit(site("second"), ("set", {"seen": poll}))
    assert browser.visit(site()) == ADA | BUY[1] | {"seen": "slow"}


@slow_steps
def test_a_slow_request_leaves_the_cookie_of_a_newer_login(site, framework, steps):
    browser = logged_in(site())
    with browser.slowly(site(), *steps):
        browser.visit(site("second"), LOGOUT)
        browser.visit(site("second"), ("login", "Grace"))
    # These write the cookie whatever the store says, as the manual explains.
    is_replaced = framework == "fastify-store" or (framework in ("express", "axum") and steps)
    assert browser.visit(site()) == ({} if is_replaced else {"user": "Grace"})


def test_a_slow_page_view_undoes_no_change(site):
    browser = logged_in(site())
    with browser.slowly(site(interval=0)):
        browser.visit(site(), BUY)
    assert browser.visit(site()) == ADA | BUY[1]


def test_overlapping_saves_all_succeed_and_the_last_wins(site):
    browser = logged_in(site())
    ports = [site(), site("second")] * 10
    with browser.slowly(site(), BUY), ThreadPoolExecutor(len(ports)) as pool:
        list(pool.map(lambda port: browser.visit(port, ("set", {"cart": time.time()})), ports))
    assert browser.visit(site()) == ADA | BUY[1]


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
