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
def test_a_slow_request_does_not_log_the_previous_user_in(site, steps, user):
    browser = logged_in(site())
    slow = Browser(browser.cookie)
    with slow.slowly(site(), *steps):
        browser.visit(site("second"), ("set", {"user": user}))
    assert browser.visit(site()) == {"user": user}
    assert slow.visit(site()).get("user") != "Ada"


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


def test_no_public_response_carries_the_cookie(site, framework, bucket):
    if framework not in ("flask", "fastapi", "starlette", "fastify"):
        pytest.skip("the framework sets the cookie")
    browser, public = Browser(), "public, max-age=60, s-maxage=600"
    for steps in ([("login", "Ada")], [BUY]):
        assert browser.attempt(site(), *steps, cache=public)[0] == 200
        assert browser.last_headers["Set-Cookie"]
        assert browser.last_headers["Cache-Control"] == "private, max-age=60"
    (key,) = bucket.scan()
    bucket.touch(key, ttl=LIFETIME / 2)
    expiry = bucket.get(key).expires_at
    assert browser.attempt(site(), cache=public)[0] == 200
    headers = browser.last_headers
    assert (headers["Set-Cookie"], headers["Cache-Control"]) == (None, public)
    # The cookie would otherwise expire before the key.
    assert bucket.get(key).expires_at == expiry
    browser.visit(site())
    assert browser.last_headers["Set-Cookie"]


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
    cookie = browser.cookie
    wait_for("the connection", lambda: browser.attempt(impatient)[0] == 200)
    with ExitStack() as restarts:
        with browser.slowly(impatient, ("set", {"cart": "lost"})) as save:
            cluster.kill(1)
            restarts.callback(cluster.start, 1)
            assert browser.visit(site(), BUY) == browser.visit(site("second")) == ADA | BUY[1]
            cluster.kill(2)
            restarts.callback(cluster.start, 2)
        assert save.result()[0] >= 500
        assert browser.attempt(impatient)[0] >= 500
        assert browser.request(impatient, "/about")[0] == 200
    assert browser.cookie == cookie
    wait_for("the recovery", lambda: browser.attempt(impatient)[0] == 200)
    assert browser.visit(site())["user"] == "Ada"
