"""The adapters with long keys, outages and concurrent logouts.

`adapter_tests` runs these again with the oldest and the newest version of each framework.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from hashlib import sha256
from typing import Any, cast

import annulet.sync
import flask
import flask_caching
import flask_session  # type: ignore[import-untyped]
import pytest
from annulet import _store
from annulet.cachelib import AnnuletCache as CachelibCache
from annulet.django import AnnuletCache as DjangoCache
from annulet.django_sessions import SessionStore
from annulet.flask_session import Session
from annulet.limits import AnnuletStorage
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.backends.cache import SessionStore as CacheSessionStore
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings
from django.utils.asyncio import async_unsafe

STRONG = "annulet:///strong?timeout_ms=30000"
LWW = "annulet:///plain?timeout_ms=30000"
OUTAGE = (annulet.Unavailable, annulet.Timeout)
LONG = "x" * 5000

both_modes = pytest.mark.parametrize("url", [STRONG, LWW], ids=["strong", "lww"])


@pytest.fixture
def prefix() -> str:
    return uuid.uuid4().hex


@pytest.fixture
def down(prefix: str) -> Iterator[str]:
    """The URL of a cluster that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"annulet://127.0.0.1:{reserved.getsockname()[1]}/b{prefix}?timeout_ms=20"


def django_site(url: str, prefix: str, **more: Any) -> override_settings:
    if not settings.configured:
        settings.configure(SECRET_KEY="test")
    cache = {"BACKEND": "annulet.django.AnnuletCache", "LOCATION": url, "KEY_PREFIX": prefix}
    more.setdefault("OPTIONS", {"approximate": url == LWW, "IGNORE_EXCEPTIONS": True})
    return override_settings(
        CACHES={
            "default": cache | more,
            "same": cache,
            "other": cache | more | {"KEY_PREFIX": "o"},
        },
        SESSION_ENGINE="annulet.django_sessions",
    )


def log_in(engine: type[CacheSessionStore] = SessionStore) -> str:
    session = engine()
    session["user"] = "Ada"
    session.save()
    assert session.session_key
    return session.session_key


def flask_site(url: str, extension: Any = Session, **config: Any) -> flask.Flask:
    app = flask.Flask("site")
    cache = CachelibCache(url, ignore_exceptions=True, approximate=url == LWW)
    app.config.update(SESSION_TYPE="cachelib", SESSION_CACHELIB=cache, TESTING=True)
    app.config.update({"SESSION_USER_FIELDS": ["user"], **config})
    extension(app)
    session, interface = flask.session, vars(app)["session_interface"]
    actions: dict[str, Any] = {
        "login": lambda: session.update(user="Ada", cart=[]),
        "logout": lambda: session.clear(),
        "forget": lambda: session.pop("user"),
        "regenerate": lambda: interface.regenerate(session),
        "buy": lambda: session["cart"].append(1),
        "cart": lambda: session["cart"],
        "user": lambda: session.get("user"),
        "about": lambda: "about",
    }
    app.add_url_rule("/<action>", "act", lambda action: str(actions[action]()))
    return app


def visit(app: flask.Flask, path: str, cookie: str = "") -> tuple[str, str]:
    """Returns the body and the new cookie."""
    response = app.test_client(use_cookies=False).get(path, headers={"Cookie": cookie})
    return response.text, response.headers.get("Set-Cookie", "").partition(";")[0]


def flask_cache(**config: Any) -> flask_caching.Cache:
    defaults = {
        "CACHE_TYPE": "annulet.flask_caching.AnnuletCache",
        "CACHE_OPTIONS": {"url": STRONG},
    }
    return flask_caching.Cache(flask.Flask("site"), config=defaults | config)


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
@pytest.mark.parametrize("start", [LONG, "鍵" * 1400, "\ud800\0\n"], ids=["long", "wide", "odd"])
def test_any_text_is_a_key(start: str, prefix: str) -> None:
    one, two = start + "1", start + "2"
    both: list[Any] = [
        DjangoCache(STRONG, {"KEY_PREFIX": prefix}),
        CachelibCache(STRONG, 60, prefix),
    ]
    for cache in both:
        assert cache.add(one, 1) and cache.get(two) is None
        cache.set_many({two: 2})
        assert [cache.get(one), cache.get(two), cache.delete(two)] == [1, 2, True]
        cache.clear()
        assert cache.get(one) is None
    storage = AnnuletStorage(STRONG, key_prefix=prefix)
    assert [storage.incr(key, 600) for key in (one, two, one)] == [1, 1, 2]
    assert storage.reset() == 2


@both_modes
def test_only_a_key_beyond_the_limit_is_hashed(url: str, prefix: str) -> None:
    start = f"cachelib/{prefix}/".encode()
    longest = "k" * (4096 - len(start))
    CachelibCache(url, key_prefix=prefix).set_many({longest: 1, longest + "k": 2})
    digest = sha256(longest.encode() + b"k").hexdigest().encode()
    with annulet.sync.connect(url) as client:
        stored = set(client.bucket(client.default_bucket()).scan(prefix=start))
    assert stored == {start + longest.encode(), start + b"k" * 256 + b"\xff" + digest}


def test_a_long_cookie_is_an_unknown_session(prefix: str) -> None:
    for extension in (Session, flask_session.Session):
        assert visit(flask_site(STRONG, extension), "/user", f"session={LONG}")[0] == "None"
    with django_site(STRONG, prefix):
        assert SessionStore(LONG).load() == {}


@pytest.mark.parametrize("is_async", [False, True])
def test_django_can_treat_an_outage_as_misses(
    down: str, is_async: bool, caplog: pytest.LogCaptureFixture
) -> None:
    cache = DjangoCache(down, {"OPTIONS": {"IGNORE_EXCEPTIONS": True}})
    calls: list[tuple[str, list[Any], Any]] = [
        ("get", ["secret", "default"], "default"),
        ("get_or_set", ["secret", "computed"], "computed"),
        ("get_many", [["secret"]], {}),
        ("has_key", ["secret"], False),
        ("set", ["secret", 1], None),
        ("set_many", [{"secret": 1}], ["secret"]),
        ("add", ["secret", 1], False),
        ("touch", ["secret"], False),
        ("incr", ["secret"], None),
        ("delete", ["secret"], False),
        ("delete_many", [["secret"]], None),
        ("clear", [], None),
    ]
    caplog.set_level(logging.DEBUG, "annulet")
    for name, arguments, expected in calls:
        result = getattr(cache, "a" * is_async + name)(*arguments)
        assert (asyncio.run(result) if is_async else result) == expected, name
    levels = [record.levelname for record in caplog.records if record.name == "annulet"]
    assert len(levels) >= len(calls) and levels[0] == "WARNING" and "DEBUG" in levels
    assert "secret" not in caplog.text
    with pytest.raises(OUTAGE):
        DjangoCache(down, {}).get("k")


def test_flask_caching_can_treat_an_outage_as_misses(down: str) -> None:
    cache = flask_cache(CACHE_OPTIONS={"url": down, "ignore_exceptions": True}).cache
    assert [cache.get("k"), cache.inc("k"), *cache.get_many("k", "l")] == [None] * 4
    assert [cache.set("k", 1), cache.add("k", 1), cache.has("k"), cache.clear()] == [False] * 4
    assert cache.set_many({"k": 1}) == cache.delete_many("k") == []
    with pytest.raises(OUTAGE):
        CachelibCache(down).get("k")


def test_mistakes_are_not_treated_as_misses() -> None:
    cache = CachelibCache("annulet:///no-such-bucket?timeout_ms=30000", ignore_exceptions=True)
    for read in (cache.get, cache.get_many):
        with pytest.raises(annulet.InvalidInput):
            read("k")
    with pytest.raises(TypeError, match="IGNORE_EXCEPTIONS"):
        DjangoCache(STRONG, {"OPTIONS": {"IGNORE_EXCEPTIONS": "False"}})
    with pytest.raises(TypeError, match="ignore_exceptions"):
        AnnuletStorage(STRONG, ignore_exceptions=True)


def hashed(key: str, prefix: str, version: int) -> str:
    return sha256(key.encode()).hexdigest()


def test_a_django_session_raises_in_an_outage_and_keeps_its_key(down: str) -> None:
    with django_site(down, "", KEY_FUNCTION=hashed):
        session = SessionStore("k" * 32)
        for name in ("load", "save", "create", "delete"):
            with pytest.raises(OUTAGE):
                getattr(session, name)()
            with pytest.raises(OUTAGE):
                asyncio.run(getattr(session, f"a{name}")())
        assert session.session_key == "k" * 32
    with django_site(down, ""), pytest.raises(OUTAGE):
        CacheSessionStore("k" * 32).flush()


def test_both_django_engines_share_sessions_which_survive_clear(
    prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_store, "_CLEAR_BATCH", 2)
    with django_site(STRONG, prefix):
        old, new, cache = log_in(CacheSessionStore), log_in(), caches["default"]
        clears: list[Any] = [cache.clear, lambda: asyncio.run(cache.aclear()), caches["same"].clear]
        for clear in clears:
            assert cache.set_many(dict.fromkeys("abcde", 1)) == []
            clear()
            assert cache.get_many("abcde") == {}
            assert SessionStore(old)["user"] == CacheSessionStore(new)["user"] == "Ada"
        with override_settings(SESSION_ENGINE=CacheSessionStore.__module__):
            cache.clear()
        assert not SessionStore().exists(old)


def test_clear_refuses_if_a_key_function_hides_the_sessions(prefix: str) -> None:
    with django_site(STRONG, prefix, KEY_FUNCTION=hashed):
        key = log_in(CacheSessionStore)
        with pytest.raises(ImproperlyConfigured, match="KEY_FUNCTION"):
            caches["default"].clear()
        caches["other"].clear()
        assert SessionStore(key)["user"] == "Ada"


def test_a_django_session_that_cannot_be_unpickled_is_discarded(prefix: str) -> None:
    with django_site(STRONG, prefix), annulet.sync.connect(STRONG) as client:
        session, bucket = SessionStore(log_in()), client.bucket("strong")
        (key,) = bucket.scan(prefix=f"django/{prefix}/")
        bucket.put(key, b"\x80\x02cremoved_module\nUser\n.")
        assert session.load() == {} and session.session_key is None


def test_session_stores_refuse_another_cache() -> None:
    with (
        django_site(STRONG, "", BACKEND="django.core.cache.backends.dummy.DummyCache"),
        pytest.raises(ImproperlyConfigured, match="SESSION_CACHE_ALIAS"),
    ):
        SessionStore()
    with pytest.raises(RuntimeError, match="SESSION_CACHELIB"):
        Session(flask.Flask("site"))


@both_modes
def test_django_does_not_save_a_session_after_its_logout(url: str, prefix: str) -> None:
    with django_site(url, prefix):
        key = log_in()
        slow = SessionStore(key)
        slow["seen"] = True
        slow.save()
        assert SessionStore(key)["seen"]
        SessionStore(key).flush()
        saves: list[Any] = [slow.save, lambda: asyncio.run(slow.asave()), SessionStore(key).save]
        for save in saves:
            with pytest.raises(UpdateError):
                save()
        assert not slow.exists(key)


@contextmanager
def counting_calls(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Any]]:
    """Collects the blocking calls to the cluster, each of which is at least one round trip."""
    calls: list[Any] = []

    def count(operation: Any) -> Any:
        calls.append(operation)
        return operation.wait()

    with monkeypatch.context() as patch:
        patch.setattr("annulet.sync._run", count)
        patch.setattr("annulet._store.wait", count)
        yield calls


def test_a_session_change_is_one_read_and_one_write(
    prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with django_site(STRONG, prefix):
        session = SessionStore(log_in())
        with counting_calls(monkeypatch) as change:
            session["seen"] = True
            session.save()
        with counting_calls(monkeypatch) as login:
            session.cycle_key()
            session.save()
        assert SessionStore(session.session_key)["seen"]
    app = flask_site(STRONG)
    cookie = visit(app, "/login")[1]
    with counting_calls(monkeypatch) as purchase:
        visit(app, "/buy", cookie)
    # A login creates the new key, deletes the old one and saves.
    assert [len(change), len(login), len(purchase)] == [2, 3, 2]


@both_modes
def test_the_last_save_of_a_django_session_wins(url: str, prefix: str) -> None:
    with django_site(url, prefix):
        key = log_in()
        first, second = SessionStore(key), SessionStore(key)
        first["page"], second["page"] = 1, 2
        first.save()
        second.save()
        assert SessionStore(key)["page"] == 2


def test_a_logout_between_the_read_and_the_write_of_a_save_holds_in_a_strong_bucket(
    prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def log_out_after_a_read(operation: Any) -> Any:
        result = operation.wait()
        if result is True or isinstance(result, annulet.Entry):
            monkeypatch.undo()
            assert other.bucket("strong").delete_prefix(f"django/{prefix}/") == 1
        return result

    with django_site(STRONG, prefix), annulet.sync.connect(STRONG) as other:
        slow = SessionStore(log_in())
        slow["seen"] = True
        # After another request has saved the session, a save has to read it again.
        SessionStore(slow.session_key).save()
        monkeypatch.setattr("annulet.sync._run", log_out_after_a_read)
        monkeypatch.setattr("annulet._store.wait", log_out_after_a_read)
        with pytest.raises(UpdateError):
            slow.save()
        assert not slow.exists(slow.session_key)


@both_modes
@pytest.mark.parametrize(
    ("logout", "changes"),
    [(path, flag) for path in ("/logout", "/forget") for flag in (False, True)],
)
def test_a_slow_flask_request_does_not_undo_a_logout(url: str, logout: str, changes: bool) -> None:
    app = flask_site(url)

    @app.get("/slow")
    def slow() -> str:
        with ThreadPoolExecutor() as other:
            other.submit(visit, app, logout, cookie).result()
        if changes:
            flask.session["seen"] = True
        return str(flask.session["user"])

    cookie = visit(app, "/login")[1]
    assert visit(app, "/slow", cookie) == ("Ada", "")
    assert visit(app, "/user", cookie)[0] == "None"


class Account:
    """A user with neither an ID nor `__eq__`."""

    def __init__(self, name: str) -> None:
        self.name = name


USERS: dict[str, Callable[[str], object]] = {
    "uuid": lambda name: uuid.uuid5(uuid.NAMESPACE_DNS, name),
    "bytes": str.encode,
    "tuple": lambda name: ("shop", name),
    "claims": lambda name: {"iss": "issuer", "sub": name},
    "shared email": lambda name: {"username": name, "email": "team@example.net"},
    "empty id": lambda name: {"id": None, "sub": "", "name": name},
    "object": Account,
    "object in a mapping": lambda name: {"account": Account(name)},
}


@both_modes
@pytest.mark.parametrize("kind", USERS)
def test_a_flask_session_gets_a_new_id_only_if_its_user_changes(url: str, kind: str) -> None:
    app = flask_site(url)

    @app.get("/as/<name>")
    def log_in_as(name: str) -> str:
        flask.session.update(user=USERS[kind](name), last=uuid.uuid4().hex)
        return ""

    cookie = visit(app, "/as/ada")[1]
    assert visit(app, "/as/ada", cookie)[1] == cookie
    assert visit(app, "/as/bob", cookie)[1] not in (cookie, "")
    assert visit(app, "/user", cookie)[0] == "None"


def test_flask_needs_the_user_fields_unless_flask_login_is_imported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    app = flask.Flask("site")
    app.config["SESSION_CACHELIB"] = CachelibCache(STRONG)
    monkeypatch.delitem(sys.modules, "flask_login", raising=False)
    with pytest.raises(TypeError, match=r'app.config\["SESSION_USER_FIELDS"\] = \["user"\]'):
        Session(app)
    monkeypatch.setitem(sys.modules, "flask_login", flask)
    Session(app)


def test_a_failed_renewal_leaves_the_flask_session_valid() -> None:
    app = flask_site(STRONG)

    @app.get("/too/large")
    def too_large() -> str:
        flask.session.update(user="Grace", rows=bytes(17 << 20))
        return ""

    cookie = visit(app, "/login")[1]
    with pytest.raises(annulet.InvalidInput):
        visit(app, "/too/large", cookie)
    assert visit(app, "/user", cookie)[0] == "Ada"


@both_modes
def test_a_django_request_keeps_a_removal_through_several_saves(url: str, prefix: str) -> None:
    with django_site(url, prefix):
        key = log_in()
        slow, other = SessionStore(key), SessionStore(key)
        slow["step"] = 0
        del other["user"]
        other.save()
        for change in ({"step": 1}, {"step": None}, {"step": 2}):
            slow.update(change)
            slow.save()
            assert SessionStore(key).load() == change


@both_modes
def test_a_django_request_can_change_its_user_in_place(url: str, prefix: str) -> None:
    with django_site(url, prefix):
        other = SessionStore()
        other["user"] = {"name": "Ada"}
        other.save()
        slow = SessionStore(other.session_key)
        slow["user"]["name"] = "Grace"
        other["seen"] = True
        other.save()
        slow.save()
        assert SessionStore(other.session_key)["user"] == {"name": "Grace"}


@async_unsafe
def query() -> str:
    return "rows"


class Unpickled:
    """Calls a function when it is unpickled."""

    def __init__(self, function: Callable[..., object], *arguments: object) -> None:
        self._call = (function, arguments)

    def __reduce__(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        return self._call


@both_modes
@pytest.mark.parametrize(
    ("user", "value", "is_refused"),
    [
        (None, Unpickled(int, "fails"), True),
        (None, Unpickled(query), False),
        ("Ada", Unpickled(query), False),
    ],
)
def test_django_keeps_a_logout_that_the_event_loop_cannot_unpickle(
    url: str, prefix: str, user: str | None, value: object, is_refused: bool
) -> None:
    with django_site(url, prefix):
        key = log_in()
        slow, other = SessionStore(key), SessionStore(key)
        slow["seen"] = True
        other.update({"user": user, "value": value})
        other.save()
        with pytest.raises(UpdateError) if is_refused else nullcontext():
            asyncio.run(slow.asave())
        stored = SessionStore(key)
        assert (stored.get("user"), "seen" in stored) == (user, not is_refused)


@both_modes
def test_flask_stores_the_last_of_two_saves_in_one_request(url: str) -> None:
    app = flask_site(url)

    @app.get("/twice")
    def twice() -> str:
        flask.session["user"] = "Grace"
        app.session_interface.save_session(app, flask.session, flask.Response())
        flask.session["user"] = "Ada"
        return ""

    cookie = visit(app, "/login")[1]
    cookie = visit(app, "/twice", cookie)[1]
    assert visit(app, "/user", cookie)[0] == "Ada"


@both_modes
def test_django_stores_overlapping_saves_in_order_and_an_unchanged_one_undoes_nothing(
    url: str, prefix: str
) -> None:
    async def save_steps(session: Any) -> None:
        saves = []
        for step in range(10):
            await session.aset("step", step)
            saves.append(asyncio.create_task(session.asave()))
            await asyncio.sleep(0)
        await asyncio.gather(*saves)

    with django_site(url, prefix):
        key = log_in()
        slow, other = SessionStore(key), SessionStore(key)
        asyncio.run(save_steps(slow))
        assert other["step"] == 9
        other["user"] = "another"
        other.save()
        slow.save()
        assert SessionStore(key)["user"] == "another"


@both_modes
def test_flask_keeps_changes_and_regenerates_an_existing_session(url: str) -> None:
    before = flask_site(url, flask_session.Session, SESSION_KEY_PREFIX="mine:")
    app = flask_site(url, SESSION_KEY_PREFIX="mine:")
    old = visit(before, "/login")[1]
    new = visit(app, "/regenerate", visit(app, "/buy", old)[1])[1]
    assert [visit(before, "/cart", new)[0], visit(app, "/user", old)[0]] == ["[1]", "None"]


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_flask_can_sign_the_cookie() -> None:
    app = flask_site(STRONG, SESSION_USE_SIGNER=True, SECRET_KEY="test")
    cookie = visit(app, "/buy", visit(app, "/login")[1])[1]
    assert visit(app, "/cart", cookie)[0] == "[1]"
    assert visit(app, "/user", cookie.rpartition(".")[0])[0] == "None"


@both_modes
def test_without_refreshing_no_page_view_extends_a_flask_session(url: str, prefix: str) -> None:
    app = flask_site(url, SESSION_REFRESH_EACH_REQUEST=False, SESSION_KEY_PREFIX=prefix)
    cookie = visit(app, "/login")[1]
    cookie = visit(app, "/buy", cookie)[1]
    with annulet.sync.connect(url) as client:
        bucket = client.bucket(client.default_bucket())
        (before,) = bucket.scan_entries(prefix=f"cachelib//{prefix}")
        assert [visit(app, "/cart", cookie) for _ in range(2)] == [("[1]", "")] * 2
        (after,) = bucket.scan_entries(prefix=f"cachelib//{prefix}")
    assert after.expires_at == pytest.approx(before.expires_at, abs=0.002)


def test_any_use_of_a_flask_session_renews_it() -> None:
    app = flask_site(STRONG, SESSION_RENEW_EVERY=0)
    app.add_url_rule("/has/user", "has", lambda: str("user" in flask.session))
    cookie = visit(app, "/login")[1]
    assert visit(app, "/has/user", cookie) == ("True", cookie)


def test_only_flask_pages_that_use_the_session_fail_in_an_outage(down: str) -> None:
    app = flask_site(down, SESSION_KEY_PREFIX="mine:")
    assert visit(app, "/about", "session=abc") == ("about", "")
    for path in ("/user", "/login", "/logout", "/regenerate"):
        with pytest.raises(OUTAGE):
            visit(app, path, "session=abc")
    with pytest.raises(OUTAGE):
        visit(flask_site(down, flask_session.Session), "/user", "session=abc")


def test_flask_caching_refuses_a_key_that_is_only_an_address() -> None:
    async def key() -> str:
        return "page"

    cache, pending = flask_cache(), key()
    for wrong in (pending, object()):
        with pytest.raises(TypeError, match="must be text"):
            cache.get(cast(str, wrong))
    pending.close()


def test_flask_caching_keeps_prefixes_and_sessions_apart(prefix: str) -> None:
    shop, blog = (flask_cache(CACHE_KEY_PREFIX=prefix + name) for name in ("shop", "blog"))
    app = flask_site(STRONG)
    cookie = visit(app, "/login")[1]
    assert shop.set("page", "shop") and blog.get("page") is None
    assert blog.clear() and flask_cache().clear()
    assert shop.get("page") == "shop" and visit(app, "/user", cookie)[0] == "Ada"
    explicit = flask_cache(CACHE_OPTIONS={"url": STRONG, "key_prefix": prefix + "shop"})
    assert explicit.get("page") == "shop"
