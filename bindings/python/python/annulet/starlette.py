"""Sessions and rate limits for Starlette and FastAPI. Neither blocks the event loop.

app = FastAPI(dependencies=[Depends(RateLimit("annulet:///web", limit=100, window=60))])
app.add_middleware(SessionMiddleware, url="annulet:///web", user_fields=["user"])
"""

# Annotations are not postponed here, because FastAPI reads those of `RateLimit.__call__`.

import json
import math
import secrets
import sys
import time
from collections.abc import Callable, Iterable, MutableMapping
from datetime import timedelta
from functools import partial
from hashlib import sha256
from inspect import isawaitable
from ipaddress import IPv6Address, IPv6Network
from types import FrameType
from typing import Any, Literal, NoReturn

from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from . import Error
from ._codec import _to_whole, decode_json
from ._cookies import make_private
from ._floods import Counters
from ._keys import unlisted_type
from ._lenient import _OUTAGE, log_outage
from ._lifetime import Lifetime, seconds
from ._sessions import Sessions, StoredSession, Tracked, parse_user_fields
from ._store import Framework, Store
from ._turns import async_turn

__all__ = ["RateLimit", "Session", "SessionMiddleware"]

_SESSIONS = Framework("starlette-session", RuntimeError, "approximate=True")
_LIMITS = Framework("starlette-limit", RuntimeError, "approximate=True")
_ID_BYTES = 32
# The options of Starlette's own middleware that this one lacks.
_ADVICE = {"max_age": "pass `ttl` instead", "secret_key": "remove it, as the cookie is a random ID"}
# Among global unicast addresses, one machine usually has a whole network of this prefix length.
_IPV6_GLOBAL = IPv6Network("2000::/3")
_IPV6_PREFIX = 64


class SessionMiddleware:
    """Provides `request.session`, a dictionary of JSON values in the bucket that `url` names.

    A session ends `ttl` after the last request that used it, or when it is empty. An unchanged
    session is renewed at most every `renew_every`, and can last that much longer. Without
    `persistent`, the cookie ends when the browser closes.

    `user_fields` is required. It names the fields that identify the user, or paths such as
    `user.id`. A change of one of them gives the session a new ID, as `clear` and `regenerate` do.

    The other named arguments are those of Starlette's own middleware, and a cookie that is set over
    HTTPS is always `Secure`. `options` are those of `annulet.connect`.
    """

    def __init__(
        self,
        app: ASGIApp,
        /,
        url: str | None = None,
        *,
        user_fields: str | Iterable[str] | None = None,
        ttl: float | timedelta = timedelta(days=14),
        renew_every: float | timedelta = 60,
        persistent: bool = True,
        key_prefix: str = "",
        session_cookie: str = "session",
        path: str = "/",
        domain: str | None = None,
        same_site: Literal["lax", "strict", "none"] = "lax",
        https_only: bool = False,
        partitioned: bool = False,
        **options: Any,
    ) -> None:
        self.app = app
        self._name = session_cookie
        self._https_only = https_only
        self._partitioned = partitioned
        self._attributes: dict[str, Any] = {"path": path, "domain": domain, "samesite": same_site}
        self._mistake: Exception | None = None
        try:
            for name in _ADVICE.keys() & options:
                raise TypeError(f"SessionMiddleware has no option `{name}`: {_ADVICE[name]}")
            store = Store(_SESSIONS, url, key_prefix, options, blocking=False)
            names = parse_user_fields("user_fields", user_fields, 'user_fields=["user"]')
            new_id = partial(secrets.token_urlsafe, _ID_BYTES)
            self._sessions = Sessions(store, self._key, new_id, _dumps, decode_json, names)
            self._lifetime = Lifetime(seconds("ttl", ttl, 1), seconds("renew_every", renew_every))
            self._max_age = math.ceil(self._lifetime.stored_ttl) if persistent else None
            # Raises now for a name or an attribute that no cookie can have.
            self._cookie("", {})
        except Exception as error:
            if not _is_starting():
                raise
            self._mistake = error

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._mistake:
            if scope["type"] == "lifespan":
                await receive()
                await send({"type": "lifespan.startup.failed", "message": str(self._mistake)})
            raise self._mistake
        if scope["type"] == "lifespan":
            await self.app(scope, receive, send)
            return
        # An outer session middleware must never find this session, which it could put in a cookie.
        outer, scope = scope, dict(scope) if "session" in scope else scope
        session = scope["session"] = await self._load(HTTPConnection(scope))
        has_started = is_replaced = False

        def share_scope() -> None:
            if outer is not scope:
                outer.update({**scope, "session": outer.get("session")})

        async def save_and_send(message: Message) -> None:
            nonlocal has_started, is_replaced
            if message["type"] == "http.response.start":
                has_started = True
                share_scope()
                try:
                    _adopt_replacement(session, scope)
                    if isinstance(session, Session) and session.accessed:
                        await self._finish(session, scope, message)
                except _OUTAGE as error:
                    # The application's handlers cannot answer once it has begun a response.
                    is_replaced = True
                    await _unavailable(error)(scope, receive, send)
            if not is_replaced:
                await send(message)

        try:
            await self.app(scope, receive, save_and_send)
        except _OUTAGE as error:
            if has_started or isinstance(session, Session) or scope["type"] != "http":
                raise
            await _unavailable(error)(scope, receive, send)
        finally:
            share_scope()

    async def _load(self, connection: HTTPConnection) -> "Session | _Unreadable":
        stored = StoredSession(self._sessions)
        try:
            return Session(await stored.load(connection.cookies.get(self._name, "")), stored)
        except _OUTAGE as error:
            return _Unreadable(error)

    async def _finish(self, session: "Session", scope: Scope, start: Message) -> None:
        async with async_turn(session.stored.id):
            cookie = await session.stored.save(session, self._lifetime)
        start.setdefault("headers", [])
        headers = MutableHeaders(scope=start)
        headers.add_vary_header("Cookie")
        if cookie is not None:
            headers.append("Set-Cookie", self._cookie(cookie, scope))
            make_private(headers)

    def _key(self, session_id: str) -> str:
        # A hash keeps live cookies out of exports, backups and error messages.
        digest = sha256(session_id.encode()).hexdigest()
        return digest if self._name == "session" else f"{digest}.{self._name}"

    def _cookie(self, value: str, scope: Scope) -> str:
        response = Response()
        response.set_cookie(
            self._name,
            value,
            max_age=self._max_age if value else 0,
            secure=self._https_only or scope.get("scheme") == "https",
            httponly=True,
            **self._attributes,
        )
        # `set_cookie` has this attribute only from Python 3.14.
        return response.headers["set-cookie"] + ("; Partitioned" if self._partitioned else "")


class RateLimit:
    """Admits `limit` requests in each `window`, counted exactly in a strong bucket.

    Use it as a FastAPI dependency, or `await` it with the request. It raises an `HTTPException`
    with status 429 above the limit, and with 503 in an outage unless `ignore_exceptions` is set.

    `key` says whose request it is, by default by the client's address, or its /64 if that is a
    global IPv6 address. It may be async, and returns text or another type that `memoize` takes in
    a key. Limits with the same `limit`, `window` and `key_prefix` share their counts.
    `options` are `approximate` and those of `annulet.connect`.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        limit: int,
        window: float | timedelta,
        key: Callable[[HTTPConnection], object] | None = None,
        key_prefix: str = "",
        ignore_exceptions: bool = False,
        **options: Any,
    ) -> None:
        if not isinstance(limit, int) or limit < 0:
            raise ValueError(f"limit must be an integer of at least 0, not {limit!r}")
        self._counters = Counters(Store(_LIMITS, url, key_prefix, options, blocking=False))
        self._limit = limit
        self._window = seconds("window", window, 0.001)
        # The short form is rounded, and different windows must share no key.
        short = f"{self._window:g}"
        self._name = f"{limit}/{short if float(short) == self._window else self._window}"
        self._key = key or _address
        self._ignores_exceptions = ignore_exceptions

    async def __call__(self, request: HTTPConnection) -> None:
        owner = self._key(request)
        owner = await owner if isawaitable(owner) else owner
        if not isinstance(owner, str) and (kind := unlisted_type(owner)):
            raise TypeError(
                f"the key of a RateLimit has a type that cannot identify a client "
                f"({kind.__name__}): return a string or an integer, such as a user's ID"
            )
        key = f"{self._name}/{owner}"
        try:
            count = await self._counters.add(key, 1, self._limit, self._window)
        except _OUTAGE as error:
            log_outage("cannot count a request for its rate limit", error)
            if self._ignores_exceptions:
                return
            raise HTTPException(503) from error
        if count.value > self._limit:
            wait = max(1, math.ceil(count.ends_at - time.time()))
            raise HTTPException(429, headers={"Retry-After": str(wait)})


class Session(Tracked):
    """The type of `request.session`. It has the interface of Starlette's own, and `regenerate`."""

    _is_marked = False

    def __init__(self, fields: dict[str, Any], stored: StoredSession) -> None:
        super().__init__(fields)
        self.stored = stored

    @property
    def modified(self) -> bool:
        return self._is_marked or self.stored.has_changed(dict(dict.items(self)))

    @modified.setter
    def modified(self, value: bool) -> None:
        self._is_marked = value

    def regenerate(self) -> None:
        """Gives the session a new ID when it is saved, and keeps its contents."""
        self.mark_modified()
        self.is_restarted = True

    def mark_accessed(self) -> None:
        """`request.session` calls this in newer versions of Starlette."""
        self.accessed = True

    def mark_modified(self) -> None:
        self.accessed = self._is_marked = True

    def __reduce__(self) -> tuple[object, ...]:
        # A copy or a pickle has only the contents.
        return dict, (dict(self),)


class _Unreadable(MutableMapping[str, Any]):
    """Raises the error of a failed load when it is used, so that other pages stay up."""

    def __init__(self, error: Error) -> None:
        self._error = error

    def _raise(self, *_arguments: object) -> NoReturn:
        raise self._error

    # FastAPI would report the error as one of encoding, if a route returned the session.
    mark_accessed = mark_modified = regenerate = _raise
    __getitem__ = __setitem__ = __delitem__ = __iter__ = __len__ = _raise


def _dumps(record: object) -> bytes:
    # Starlette's own sessions also take NaN and lone surrogates, which a visitor can supply.
    text = json.dumps(record, ensure_ascii=False, separators=(",", ":"), default=_to_whole)
    return text.encode(errors="backslashreplace")


def _address(request: HTTPConnection) -> str:
    host = request.client.host if request.client else ""
    try:
        address = IPv6Address(host.strip("[]").partition("%")[0])
    except ValueError:
        return host
    if address in _IPV6_GLOBAL:
        return str(IPv6Network((address, _IPV6_PREFIX), strict=False))
    return str(address.ipv4_mapped or address)


def _adopt_replacement(session: Session | _Unreadable, scope: Scope) -> None:
    """Applies `request.scope["session"] = {}`, unless an inner session middleware has done that."""
    found, app = scope.get("session"), scope.get("app")
    if found is session or not (found is None or type(found) is dict):
        return
    # Older versions of Starlette's middleware use a plain dictionary too.
    for one in getattr(app, "user_middleware", ()):
        is_ours = SessionMiddleware in getattr(one.cls, "__mro__", ())
        if not is_ours and getattr(one.cls, "__name__", "").endswith("SessionMiddleware"):
            return
    if not found:
        session.clear()
        return
    for name in session.keys() - found.keys():
        del session[name]
    session.update(found)


def _is_starting() -> bool:
    """Whether Starlette is building its middleware for the lifespan protocol.

    Servers take an exception at that point for a lack of support, and start anyway.
    """
    frame: FrameType | None = sys._getframe()
    while frame and frame.f_code.co_name != "__call__":
        frame = frame.f_back
    scope = frame.f_locals.get("scope") if frame else None
    return isinstance(scope, dict) and scope.get("type") == "lifespan"


def _unavailable(error: Error) -> Response:
    log_outage("cannot load or save a session", error)
    return PlainTextResponse("Service Unavailable", 503)
