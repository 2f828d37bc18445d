"""Behavior specific to FastAPI and Starlette. tests/sessions has the shared adapter scenarios."""

import asyncio
import copy
import json
import secrets
import socket
import time
import uuid
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from http.cookies import SimpleCookie
from inspect import signature
from typing import Any

import annulet.sync
import pytest
from annulet.starlette import RateLimit, SessionMiddleware
from fastapi import Depends, FastAPI, Request, WebSocket
from starlette.datastructures import Headers
from starlette.middleware import sessions

URL = "annulet:///strong?timeout_ms=30000"
LWW = "annulet:///plain?timeout_ms=30000"


@pytest.fixture
def unreachable() -> Iterator[str]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"annulet://127.0.0.1:{reserved.getsockname()[1]}/web?timeout_ms=20"


async def call(app: Any, path: str, cookie: str = "", **scope: Any) -> list[Any]:
    """The messages that an application sends."""
    sent: list[Any] = []
    headers = [(b"cookie", cookie.partition(";")[0].encode())]
    usual = {"type": "http", "method": "GET", "query_string": b"", "client": ("visitor", 1)}

    async def receive() -> Any:
        return {"type": "websocket.connect"}

    async def send(message: Any) -> None:
        sent.append(message)

    await app({**usual, "path": path, "headers": headers, **scope}, receive, send)
    return sent


def get(app: FastAPI, path: str, cookie: str = "", **scope: Any) -> tuple[int, Headers, bytes]:
    start, body = asyncio.run(call(app, path, cookie, **scope))
    return start["status"], Headers(raw=start["headers"]), body["body"]


def session_site(url: str = URL, **options: Any) -> FastAPI:
    app = FastAPI()
    app.add_middleware(SessionMiddleware, url=url, **{"user_fields": [], **options})

    @app.get("/")
    async def show(request: Request) -> Any:
        return dict(request.session) and copy.deepcopy(request.session)

    @app.get("/add/{field}")
    def add(request: Request, field: str) -> None:
        request.session.setdefault(field, []).append("é")

    @app.get("/set/{fields}")
    def update(request: Request, fields: str) -> None:
        request.session.update(json.loads(fields))

    @app.websocket("/socket")
    async def greet(connection: WebSocket) -> None:
        await connection.accept()
        await connection.send_json(connection.session)

    return app


@pytest.mark.parametrize("url", [URL, LWW])
def test_a_nested_change_is_saved_and_a_websocket_reads_it(url: str) -> None:
    app = session_site(url, approximate=url == LWW)
    cookie = get(app, "/add/cart")[1]["set-cookie"]
    cookie = get(app, "/add/cart", cookie)[1]["set-cookie"]
    _, headers, body = get(app, "/", cookie)
    assert json.loads(body) == {"cart": ["é", "é"]}
    assert (headers["vary"], headers.get("set-cookie")) == ("Cookie", None)
    _, message = asyncio.run(call(app, "/socket", cookie, type="websocket"))
    assert json.loads(message["text"]) == json.loads(body)


def test_the_cookie_has_safe_attributes_and_is_not_stored() -> None:
    prefix = uuid.uuid4().hex
    app = session_site(key_prefix=prefix, ttl=100)
    cookie, *attributes = get(app, "/add/cart", scheme="https")[1]["set-cookie"].split("; ")
    assert attributes == ["HttpOnly", "Max-Age=110", "Path=/", "SameSite=lax", "Secure"]
    with annulet.sync.connect(URL) as client:
        (key,) = client.bucket("strong").scan(prefix=f"starlette-session/{prefix}/")
    assert cookie.removeprefix("session=") not in key.decode()
    assert "Max-Age" not in get(session_site(persistent=False), "/add/cart")[1]["set-cookie"]


@pytest.mark.parametrize(
    ("name", "before", "after", "is_renewed"),
    [
        ("user.id", {"user": {"id": 1}}, {"user": {"id": 2}}, True),
        ("user.id", {"user": {"id": 1}}, {"user": {"id": 1, "token": "new"}}, False),
        ("user.id", {"user": None}, {"user": {"id": 1}}, True),
        ("user.id", {"user": "ada"}, {"user": "bob"}, True),
        ("auth.user", {"cart": 1}, {"auth.user": "ada"}, True),
        ("user", {"cart": 1}, {"account": "ada"}, False),
    ],
)
def test_only_a_change_of_a_user_field_renews_the_id(
    name: str, before: object, after: object, is_renewed: bool
) -> None:
    app = session_site(user_fields=[name])
    old = get(app, f"/set/{json.dumps(before)}")[1]["set-cookie"]
    new = get(app, f"/set/{json.dumps(after)}", old)[1]["set-cookie"]
    assert (new != old, get(app, "/", old)[2] == b"{}") == (is_renewed, is_renewed)


@pytest.mark.parametrize("names", [None, 7, [None], [""], b"user"], ids=repr)
def test_the_user_fields_are_required_and_the_error_shows_them(names: Any) -> None:
    with pytest.raises(TypeError, match=r'user_fields=\["user"\]'):
        SessionMiddleware(FastAPI(), URL, user_fields=names)


class Views:
    """A session as 0.8.0 stored it, with a view for the bare ID and one for each secret."""

    def __init__(self, **ends: float | None) -> None:
        self.id = secrets.token_urlsafe(32)
        self.app = session_site(user_fields="user")
        self._key = f"starlette-session//{sha256(self.id.encode()).hexdigest()}"
        self.store({"": ({"cart": 1}, ends.get("bare")), "new": ({"cart": 1, "user": "Ada"}, None)})

    def store(self, views: dict[str, tuple[object, float | None]]) -> None:
        record = [
            {"digest": sha256(secret.encode()).hexdigest(), "fields": fields, "ends_at": ends_at}
            | {"issued_at": 0, "shared": []}
            for secret, (fields, ends_at) in views.items()
        ]
        with annulet.sync.connect(URL) as client:
            client.bucket("strong").put_json(self._key, record, ttl=600)

    def visit(self, secret: str, path: str = "/") -> tuple[Any, str | None]:
        _, headers, body = get(self.app, path, f"session={self.id}.{secret}".rstrip("."))
        return json.loads(body), headers.get("set-cookie")


def test_a_save_through_a_view_keeps_its_cookie_and_shows_nothing_to_the_bare_id() -> None:
    views = Views()
    assert views.visit("")[0] == {"cart": 1}
    assert f"={views.id}.new;" in str(views.visit("new", '/set/{"cart": 2}')[1])
    assert views.visit("new")[0] == {"cart": 2, "user": "Ada"}
    assert views.visit("")[0] == views.visit("other")[0] == {}


def test_a_view_that_is_ending_can_read_but_not_save(caplog: pytest.LogCaptureFixture) -> None:
    views = Views(bare=time.time() + 600)
    assert views.visit("") == ({"cart": 1}, None)
    assert views.visit("", '/set/{"cart": 2}')[1] is None
    assert views.visit("new")[0] == {"cart": 1, "user": "Ada"}
    assert "discarding" in caplog.text and views.id not in caplog.text
    assert Views(bare=time.time() - 1).visit("")[0] == {}


def test_a_save_is_discarded_if_its_view_has_gone_meanwhile() -> None:
    views = Views()

    @views.app.get("/slow")
    def slow(request: Request) -> None:
        request.session["cart"] = 2
        views.store({"new": ({"user": "Ada"}, None)})

    assert views.visit("", "/slow")[1] is None
    assert views.visit("new")[0] == {"user": "Ada"}


def test_a_session_that_was_stored_as_its_fields_needs_the_default_cookie() -> None:
    session_id = secrets.token_urlsafe(32)
    with annulet.sync.connect(URL) as client:
        key = f"starlette-session//{sha256(session_id.encode()).hexdigest()}"
        client.bucket("strong").put_json(key, {"user": "Ada"}, ttl=600)
    assert json.loads(get(session_site(), "/", f"session={session_id}")[2]) == {"user": "Ada"}
    assert get(session_site(session_cookie="admin"), "/", f"admin={session_id}")[2] == b"{}"


def test_an_lww_bucket_is_refused_with_the_command_for_a_strong_one() -> None:
    with pytest.raises(RuntimeError, match=r"session.*--mode strong.*approximate=True"):
        get(session_site(LWW), "/add/cart")


def test_the_middleware_and_its_session_have_the_interface_of_starlettes() -> None:
    theirs, ours = (
        signature(one).parameters for one in (sessions.SessionMiddleware, SessionMiddleware)
    )
    for name in theirs.keys() - {"secret_key", "max_age"}:
        assert ours[name].default == theirs[name].default, name
    app = session_site(partitioned=True)

    @app.get("/mark")
    def mark(request: Request) -> list[bool]:
        session: Any = request.session
        names = {name for name in dir(getattr(sessions, "Session", dict)) if name[0] != "_"}
        assert names <= set(dir(session))
        before = session.modified
        session.mark_modified()
        return [before, session.modified]

    assert get(app, "/add/cart")[1]["set-cookie"].endswith("; Partitioned")
    assert json.loads(get(app, "/mark")[2]) == [False, True]


@pytest.mark.parametrize("path", ["/shop/add/secret", "/shop/fail"])
def test_an_outer_session_middleware_never_sees_the_session(path: str) -> None:
    site, shop = FastAPI(), session_site()
    scopes = []

    @shop.get("/fail")
    def fail(request: Request) -> None:
        request.session["secret"] = 1
        raise KeyError

    @site.middleware("http")
    async def between(request: Request, call_next: Any) -> Any:
        request.session["outer"] = 1
        scopes.append(request.scope)
        return await call_next(request)

    async def server(*arguments: Any) -> None:
        with suppress(KeyError):
            await site(*arguments)

    site.add_middleware(sessions.SessionMiddleware, secret_key="s", session_cookie="outer")
    site.mount("/shop", shop)
    start = asyncio.run(call(server, path))[0]
    cookies = SimpleCookie("; ".join(Headers(raw=start["headers"]).getlist("set-cookie")))
    assert json.loads(b64decode(cookies["outer"].value.partition(".")[0])) == {"outer": 1}
    assert ("session" in cookies) == ("add" in path)
    assert scopes[0]["route"].path in ("/add/{field}", "/fail")


def test_a_failed_load_or_save_gives_503_and_no_cookie(unreachable: str) -> None:
    app = session_site(unreachable)
    for status, headers, _ in (get(app, "/add/cart"), get(app, "/", "session=" + "x" * 43)):
        assert (status, headers.get("set-cookie")) == (503, None)


@pytest.mark.parametrize("option", [{"ttl": 0}, {"ttl": "1h"}, {"renew_every": -1}, {"tll": 1}])
def test_a_wrong_session_option_is_named(option: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match=next(iter(option))):
        SessionMiddleware(FastAPI(), URL, user_fields=[], **option)


def test_a_wrong_option_fails_the_start_of_the_server() -> None:
    sent: list[Any] = []

    async def start(app: FastAPI) -> None:
        async def send(message: Any) -> None:
            sent.append(message)

        await app({"type": "lifespan"}, lambda: asyncio.sleep(0, {"type": "startup"}), send)

    with pytest.raises(TypeError, match="`ttl`"):
        asyncio.run(start(session_site(max_age=60)))
    assert [message["type"] for message in sent] == ["lifespan.startup.failed"]


class PlainSessionMiddleware:
    """Like that of Starlette 0.46."""

    def __init__(self, app: Any) -> None:
        self.app = app

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        scope["session"] = {}
        await self.app(scope, receive, send)


@pytest.mark.parametrize("is_annulet", [False, True])
def test_an_inner_session_middleware_logs_no_one_out(is_annulet: bool) -> None:
    site, admin = session_site(), FastAPI()
    if is_annulet:
        admin.add_middleware(SessionMiddleware, url=URL, user_fields=[], session_cookie="admin")
    else:
        admin.add_middleware(PlainSessionMiddleware)
    admin.get("/")(lambda: "ok")
    site.mount("/admin", admin)
    cookie = get(site, "/add/cart")[1]["set-cookie"]
    assert get(site, "/admin/", cookie)[0] == 200
    assert json.loads(get(site, "/", cookie)[2]) == {"cart": ["é"]}


def limited_site(url: str = URL, **options: Any) -> FastAPI:
    limit = RateLimit(url, limit=10, window=3600, key_prefix=uuid.uuid4().hex, **options)
    app = FastAPI(dependencies=[Depends(limit)])
    app.get("/")(lambda: "ok")
    return app


def test_a_burst_gets_exactly_the_limit_and_is_told_when_to_retry() -> None:
    app = limited_site()

    async def burst() -> Any:
        return await asyncio.gather(*(call(app, "/") for _ in range(40)))

    assert sorted(sent[0]["status"] for sent in asyncio.run(burst())) == [200] * 10 + [429] * 30
    assert 3000 < int(get(app, "/")[1]["retry-after"]) < 3610
    assert get(app, "/", client=("x" * 5000, 1))[0] == 200


def test_an_async_key_is_awaited() -> None:
    async def tenant(request: Request) -> object:
        return ("tenant", request.client and request.client.host)

    app = limited_site(key=tenant)
    assert [get(app, "/")[0] for _ in range(12)].count(200) == 10
    assert get(app, "/", client=("other", 1))[0] == 200


@pytest.mark.parametrize("key", [object(), [object()], Request], ids=["object", "element", "class"])
def test_a_key_that_identifies_no_client_is_refused(key: object) -> None:
    with pytest.raises(TypeError, match=r"\((object|ABCMeta)\): return a string"):
        get(limited_site(key=lambda _: key), "/")


def test_limits_that_differ_share_no_count() -> None:
    prefix, request = uuid.uuid4().hex, Request({"type": "http", "client": ("visitor", 1)})
    for limit, window in [(2, 2_592_000), (1, 2_592_000), (1, 2_592_001)]:
        asyncio.run(RateLimit(URL, limit=limit, window=window, key_prefix=prefix)(request))
    with annulet.sync.connect(URL) as client:
        assert len(list(client.bucket("strong").scan(prefix=f"starlette-limit/{prefix}/"))) == 3


@pytest.mark.parametrize(
    ("host", "admitted"),
    [
        ("2001:db8::{}", 10),
        ("::ffff:192.0.2.{}", 12),
        ("64:ff9b::192.0.2.{}", 12),
        ("fd00::{}", 12),
    ],
)
def test_only_a_global_ipv6_network_is_one_client(host: str, admitted: int) -> None:
    app = limited_site()
    statuses = [get(app, "/", client=(host.format(number), 1))[0] for number in range(12)]
    assert statuses.count(200) == admitted


def test_a_flood_causes_few_writes_and_sees_a_reset_by_another_process() -> None:
    app, began = limited_site(), time.monotonic()
    assert [get(app, "/", client=("flood", 1))[0] for _ in range(60)].count(200) == 10
    with annulet.sync.connect(URL) as client:
        bucket = client.bucket("strong")
        (key,) = (key for key in bucket.scan(prefix="starlette-limit/") if key.endswith(b"flood"))
        assert bucket.increment(key, 0) <= 12 + time.monotonic() - began
        bucket.delete(key)
    while get(app, "/", client=("flood", 1))[0] != 200:
        assert time.monotonic() < began + 60


def test_a_limit_refuses_in_an_outage_unless_told_otherwise(unreachable: str) -> None:
    assert get(limited_site(unreachable), "/")[0] == 503
    assert get(limited_site(unreachable, ignore_exceptions=True), "/")[0] == 200
