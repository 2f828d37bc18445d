"""Scenarios over HTTP, each on Annulet and on the framework's usual store.

All must pass on Annulet. They must pass on the usual store too, unless `fails_on` names it,
where Annulet promises more.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from browser import ADA, BUY, FRAMEWORKS, LOGOUT, WITH_USER_FIELDS, Browser, logged_in

USUAL = ["django", "flask", "starlette", "express", "fastify", "axum"]
SITES = [(name, "annulet") for name in FRAMEWORKS] + [(name, "usual") for name in USUAL]
fails_on = pytest.mark.fails_on


@pytest.fixture(scope="module", params=SITES, ids="-".join)
def variant(request):
    return request.param


@pytest.fixture
def framework(variant):
    return variant[0]


@pytest.fixture
def site(variant, start_site, request):
    """Annulet's sites have several processes. Some usual stores are in memory, so they have one."""
    framework, store = variant
    if store == "annulet":
        return partial(start_site, framework)
    if any(framework in mark.args for mark in request.node.iter_markers("fails_on")):
        request.applymarker(pytest.mark.xfail(raises=AssertionError))
    return lambda *_name, **_options: start_site(framework, usual=True)


def test_a_login_is_shared_by_processes_until_the_logout(site):
    browser = logged_in(site())
    cookie = browser.cookie
    assert browser.visit(site("second")) == ADA
    assert Browser().visit(site()) == {}
    browser.visit(site("second"), LOGOUT)
    assert Browser(cookie).visit(site()) == {}


@pytest.mark.parametrize("step", [("login", "Grace"), ("regenerate", None)], ids=str)
@pytest.mark.parametrize("first", [BUY, ("login", "Ada")], ids=str)
def test_a_login_gets_a_new_id_and_keeps_the_other_fields(site, first, step):
    browser = Browser()
    browser.visit(site(), first, ("count", "seen"))
    planted = Browser(browser.cookie)
    expected = browser.visit(site(), step)
    assert planted.visit(site("second")) == {}
    assert browser.visit(site("second")) == expected
    assert expected["seen"] == 1


def test_a_login_that_races_a_planted_cookie_is_hidden_from_it(site):
    browser = Browser()
    browser.visit(site(), ("count", "seen"))
    planted = Browser(browser.cookie)
    with browser.slowly(site(), ("login", "Ada")):
        planted.visit(site("second"), ("count", "seen"))
    assert "user" not in planted.visit(site())
    assert browser.visit(site()) == ADA | {"seen": 1}


def test_parallel_logins_all_succeed(site):
    browser = Browser()
    browser.visit(site(), BUY)
    first, second = Browser(browser.cookie), Browser(browser.cookie)
    with first.slowly(site(), ("login", "Ada")):
        second.visit(site("second"), ("login", "Ada"))
    assert first.visit(site())["user"] == second.visit(site())["user"] == "Ada"


def test_a_client_that_keeps_its_cookie_sees_every_change(site):
    cookie = logged_in(site()).cookie
    counts = [Browser(cookie).visit(site(), ("count", "seen"))["seen"] for _ in range(10)]
    assert counts == list(range(1, 11))
    Browser(cookie).visit(site(), ("set", {"account": "admin"}))
    Browser(cookie).visit(site(), ("set", {"account": "guest"}))
    assert Browser(cookie).visit(site("second"))["account"] == "guest"


def test_a_login_after_a_lost_response_holds(site):
    browser = Browser()
    browser.visit(site(), ("count", "seen"))
    Browser(browser.cookie).visit(site(), ("count", "seen"))
    browser.visit(site(), ("login", "Ada"))
    assert browser.visit(site("second")) == ADA | {"seen": 2}


def test_three_tabs_each_finish_an_oauth_login(site):
    browser = Browser()
    browser.visit(site(), BUY)
    # The browser sends all three before it has a response.
    for tab in range(3):
        Browser(browser.cookie).visit(site(), ("set", {f"tab{tab}": "state"}))
    for tab in (1, 0, 2):
        assert browser.visit(site())[f"tab{tab}"] == "state"
        browser.visit(site("second"), ("remove", f"tab{tab}"), ("login", "Ada"))
    assert browser.visit(site()) == ADA | BUY[1]


def test_the_page_after_a_redirect_sees_the_change(site):
    for _ in range(20):
        browser = Browser()
        for count in (1, 2):
            with browser.hastily(site(), ("count", "seen")):
                assert browser.visit(site()) == {"seen": count}


@pytest.mark.parametrize("odd", ["nan", "other"])
def test_a_value_that_json_lacks_discards_no_logout(site, odd):
    browser = logged_in(site())
    stolen = Browser(browser.cookie)
    browser.visit(site(), ("odd", odd), ("remove", "user"), BUY)
    assert browser.visit(site()) == BUY[1]
    assert "user" not in stolen.visit(site())


def test_many_changes_of_a_large_session_succeed(site):
    browser = logged_in(site())
    for count in range(1, 41):
        assert browser.visit(site(), ("pad", 600_000), ("count", "seen"))["seen"] == count


@fails_on("starlette")
@pytest.mark.parametrize("kind", ["ended", "empty", "oversized", "odd"])
def test_an_unknown_id_is_never_adopted(site, kind):
    browser = logged_in(site())
    name, _, ended = browser.cookie.partition("=")
    browser.visit(site(), LOGOUT)
    value = {"ended": ended, "empty": "", "oversized": "x" * 5_000, "odd": "%00%ff../é"}[kind]
    browser = Browser(f"{name}={value}")
    assert browser.visit(site(), BUY) == browser.visit(site()) == BUY[1]
    assert Browser(f"{name}={value}").visit(site()) == {}


def test_a_heartbeat_discards_no_upload(site):
    browser = logged_in(site())
    browser.visit(site(), ("count", "seen"))
    with browser.slowly(site(), BUY):
        browser.visit(site("second"), ("count", "seen"))
    assert browser.visit(site())["cart"] == ["tent"]


@pytest.mark.parametrize("field", ["account", "cart"])
def test_showing_a_flash_message_removes_no_other_field(site, field):
    browser = logged_in(site())
    browser.visit(site(), ("flash", "welcome"), ("set", {field: "first"}))
    with browser.slowly(site(), ("remove", "flashes")):
        browser.visit(site("second"), ("set", {field: "second"}))
    assert browser.visit(site()) == ADA | {field: "first"}


def test_a_new_flash_message_survives_the_removal_of_earlier_ones(site):
    browser = logged_in(site())
    browser.visit(site(), ("flash", "welcome"))
    with browser.slowly(site(), ("flash", "uploaded")):
        browser.visit(site("second"), ("remove", "flashes"))
    assert browser.visit(site())["flashes"] == ["welcome", "uploaded"]


def test_the_later_save_wins_whole(site):
    browser = logged_in(site())
    with browser.slowly(site(), ("set", {"account": "verified"})):
        browser.visit(site("second"), ("set", {"seen": "another address"}))
    assert browser.visit(site()) == ADA | {"account": "verified"}


def test_overlapping_saves_all_succeed_and_the_last_wins(site):
    browser = logged_in(site())
    ports = [site(), site("second")] * 10
    with browser.slowly(site(), BUY), ThreadPoolExecutor(len(ports)) as pool:
        list(pool.map(lambda port: browser.visit(port, ("set", {"cart": time.time()})), ports))
    assert browser.visit(site()) == ADA | BUY[1]


@fails_on("flask", "starlette", "fastify")
def test_a_slow_page_view_undoes_no_change(site):
    browser = logged_in(site())
    with browser.slowly(site(interval=0)):
        browser.visit(site(), BUY)
    assert browser.visit(site()) == ADA | BUY[1]


@fails_on(*USUAL)
@pytest.mark.parametrize(
    "steps", [[], [BUY], [("set", {"user": {"name": "Ada", "theme": "dark"}})]], ids=str
)
@pytest.mark.parametrize("logout", [LOGOUT, ("remove", "user"), ("set", {"user": None})], ids=str)
def test_a_slow_request_undoes_no_logout(site, steps, logout):
    browser = logged_in(site(), {"name": "Ada"})
    browser.visit(site(), ("count", "seen"))
    stolen = Browser(browser.cookie)
    with browser.slowly(site(interval=0), *steps):
        browser.visit(site("second"), logout)
    assert [one.visit(site()).get("user") for one in (browser, stolen)] == [None, None]


@fails_on(*USUAL)
@pytest.mark.parametrize(
    ("removal", "left"),
    [
        (("remove", "account"), "absent"),
        (("set", {"account": False}), False),
        (("set", {"account": {}}), {"theme": "dark"}),
        (("set", {"account": {"id": None}}), {"id": None, "theme": "dark"}),
    ],
    ids=str,
)
def test_a_slow_save_restores_no_removed_value(site, removal, left):
    browser = Browser()
    browser.visit(site(), ("set", {"account": {"id": 1}, "seen": 0}))
    with browser.slowly(site(), BUY, ("set", {"account": {"id": 1, "theme": "dark"}})):
        browser.visit(site("second"), removal)
    session = browser.visit(site())
    assert (session.get("account", "absent"), session["cart"]) == (left, ["tent"])


@pytest.mark.parametrize("logout", [LOGOUT, ("remove", "user"), ("set", {"user": None})], ids=str)
def test_a_slow_logout_holds_although_the_session_has_changed(site, logout):
    browser = logged_in(site())
    stolen = Browser(browser.cookie)
    with browser.slowly(site(), logout):
        browser.visit(site("second"), ("count", "seen"))
    assert [one.visit(site()).get("user") for one in (browser, stolen)] == [None, None]


@fails_on("flask", "starlette", "express", "fastify", "axum")
@pytest.mark.parametrize("steps", [[], [BUY]], ids=["unchanged", "changed"])
def test_a_slow_request_does_not_log_the_previous_user_in(site, framework, steps):
    browser = logged_in(site())
    with browser.slowly(site(), *steps):
        browser.visit(site("second"), ("login", "Grace"))
    # These write the cookie whatever the store says, as the manual explains.
    is_replaced = framework == "fastify-store" or (framework in ("express", "axum") and steps)
    assert browser.visit(site()) == ({} if is_replaced else {"user": "Grace"})


def test_a_change_of_the_users_field_is_a_login(site, framework):
    if framework not in WITH_USER_FIELDS:
        pytest.skip("the framework has a call for a login")
    browser = logged_in(site())
    for steps in ([("set", {"user": "Grace"})], [("remove", "user"), BUY], [LOGOUT, BUY]):
        earlier = Browser(browser.cookie)
        assert browser.visit(site(), *steps) == browser.visit(site())
        assert earlier.visit(site()) == {}


@pytest.mark.parametrize("name", USUAL)
@pytest.mark.parametrize("seed", range(3))
def test_random_requests_get_the_results_of_the_usual_store(start_site, name, seed):
    def history(port):
        chance, browser, results = random.Random(seed), logged_in(port), []
        kept = Browser(browser.cookie)

        def change():
            field = chance.choice(["cart", "account"])
            return chance.choice([("set", {field: number}), ("count", "seen"), ("flash", number)])

        for number in range(60):
            kind = chance.choices(["change", "overlap", "remove", "login", "keep"], [4, 3, 2, 1, 2])
            if kind == ["overlap"]:
                with browser.slowly(port, change()):
                    browser.visit(port, change())
            elif kind == ["remove"]:
                browser.visit(port, ("remove", chance.choice(["cart", "seen", "flashes"])))
            elif kind == ["login"]:
                if chance.random() < 0.5:
                    browser.visit(port, LOGOUT)
                browser.visit(port, ("login", f"user {number}"))
            elif kind == ["keep"]:
                kept = Browser(browser.cookie)
            else:
                browser.visit(port, change())
            results.append([Browser(one.cookie).visit(port) for one in (browser, kept)])
        return results

    assert history(start_site(name)) == history(start_site(name, usual=True))
