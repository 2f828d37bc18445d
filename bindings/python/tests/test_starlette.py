"""What is particular to FastAPI and Starlette. tests/sessions has the scenarios of all adapters."""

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
from annulet import _sessions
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
    app.add_middleware(SessionMiddleware, url=url, **options)

    @app.get("/")
    async def show(request: Request) -> Any:
        return dict(request.session) and copy.deepcopy(request.session)

    @app.get("/add/{field}")
    def add(request: Request, field: str) -> None:
        request.session.setdefault(field, []).append("é")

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
    # The first use of a new cookie renews the session.
    get(app, "/", cookie)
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


def test_an_earlier_cookie_ends_shortly_after_the_first_use_of_a_newer_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_sessions, "_OVERLAP", 0)
    app = session_site(user_fields="account")
    before = get(app, "/add/cart")[1]["set-cookie"]
    after = get(app, "/add/account", before)[1]["set-cookie"]
    assert list(json.loads(get(app, "/", before)[2])) == ["cart"]
    assert list(json.loads(get(app, "/", after)[2])) == ["cart", "account"]
    assert get(app, "/", before)[2] == b"{}"


def test_a_browser_that_missed_a_cookie_is_renewed_and_can_save(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_sessions, "_DELIVERY", 0)
    app = session_site(renew_every=0)
    cookie = get(app, "/add/cart")[1]["set-cookie"]
    get(app, "/add/lost", cookie)
    assert get(app, "/", cookie)[1]["set-cookie"] == cookie
    cookie = get(app, "/add/theme", cookie)[1]["set-cookie"]
    assert list(json.loads(get(app, "/", cookie)[2])) == ["cart", "theme"]


def test_a_record_stays_small_and_holds_no_cookie() -> None:
    prefix, large = uuid.uuid4().hex, "x" * 50_000
    app = session_site(key_prefix=prefix)

    @app.get("/large")
    def store(request: Request) -> None:
        request.session["large"] = large

    cookie = get(app, "/large")[1]["set-cookie"]
    for _ in range(50):
        cookie = get(app, "/add/cart", cookie)[1]["set-cookie"]
    session_id, secret = cookie.partition(";")[0].removeprefix("session=").split(".")
    with annulet.sync.connect(URL) as client:
        key = f"starlette-session/{prefix}/{sha256(session_id.encode()).hexdigest()}"
        entry = client.bucket("strong").get(key)
    assert entry and len(entry.value) < 1.5 * len(large) and secret not in entry.text()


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
        SessionMiddleware(FastAPI(), URL, **option)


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
        admin.add_middleware(SessionMiddleware, url=URL, session_cookie="admin")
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
