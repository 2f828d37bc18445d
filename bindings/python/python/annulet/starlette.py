"""Sessions and rate limits for Starlette and FastAPI. Neither blocks the event loop.

app = FastAPI(dependencies=[Depends(RateLimit("annulet:///web", limit=100, window=60))])
app.add_middleware(SessionMiddleware, url="annulet:///web")
"""

# Annotations are not postponed here, because FastAPI reads those of `RateLimit.__call__`.

import math
import re
import secrets
import sys
import time
from collections.abc import Callable, Iterable, MutableMapping
from datetime import timedelta
from hashlib import sha256
from ipaddress import IPv6Address, IPv6Network
from types import FrameType
from typing import Any, Literal, NoReturn

from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from . import Entry, Error
from ._codec import decode_json, encode_json
from ._cookies import is_public, made_private
from ._floods import Counters
from ._lenient import _OUTAGE, log_outage
from ._lifetime import Lifetime, seconds
from ._store import Framework, Store
from ._turns import async_turn
from ._users import USUAL_FIELDS, is_same_user
from ._users import user_fields as parse_user_fields

__all__ = ["RateLimit", "SessionMiddleware"]

_SESSIONS = Framework("starlette-session", RuntimeError, "approximate=True")
_LIMITS = Framework("starlette-limit", RuntimeError, "approximate=True")
_ID_BYTES = 32
_ID = re.compile(r"[A-Za-z0-9_-]{43}")
# The options of Starlette's own middleware that this one lacks.
_ADVICE = {"max_age": "pass `ttl` instead", "secret_key": "remove it, as the cookie is a random ID"}
# One machine usually has a whole network of this prefix length.
_IPV6_PREFIX = 64


class SessionMiddleware:
    """Provides `request.session`, a dictionary of JSON values in the bucket that `url` names.

    A session ends `ttl` after its last request, or when it is empty. It gets a new ID whenever one
    of `user_fields` changes. An unchanged session is renewed at most every `renew_every`, and can
    last that much longer. Without `persistent`, the cookie ends when the browser closes.

    The other named arguments are those of Starlette's own middleware, and a cookie that is set over
    HTTPS is always `Secure`. `options` are those of `annulet.connect`.
    """

    def __init__(
        self,
        app: ASGIApp,
        /,
        url: str | None = None,
        *,
        ttl: float | timedelta = timedelta(days=14),
        renew_every: float | timedelta = 60,
        persistent: bool = True,
        user_fields: str | Iterable[str] = USUAL_FIELDS,
        key_prefix: str = "",
        session_cookie: str = "session",
        path: str = "/",
        domain: str | None = None,
        same_site: Literal["lax", "strict", "none"] = "lax",
        https_only: bool = False,
        **options: Any,
    ) -> None:
        self.app = app
        self._name = session_cookie
        self._https_only = https_only
        self._attributes: dict[str, Any] = {"path": path, "domain": domain, "samesite": same_site}
        self._mistake: Exception | None = None
        try:
            for name in _ADVICE.keys() & options:
                raise TypeError(f"SessionMiddleware has no option `{name}`: {_ADVICE[name]}")
            self._store = Store(_SESSIONS, url, key_prefix, options, blocking=False)
            self._lifetime = Lifetime(seconds("ttl", ttl, 1), seconds("renew_every", renew_every))
            self._max_age = math.ceil(self._lifetime.stored_ttl) if persistent else None
            self._user_fields = parse_user_fields(user_fields)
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
        session = scope["session"] = await self._load(HTTPConnection(scope))
        own_app = scope.get("app")
        has_started = is_replaced = False

        async def save_and_send(message: Message) -> None:
            nonlocal has_started, is_replaced
            if message["type"] == "http.response.start":
                has_started = True
                try:
                    _adopt_replacement(session, scope, own_app)
                    if isinstance(session, _Session):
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
            if has_started or isinstance(session, _Session) or scope["type"] != "http":
                raise
            await _unavailable(error)(scope, receive, send)

    async def _load(self, connection: HTTPConnection) -> "_Session | _Unreadable":
        session_id = connection.cookies.get(self._name, "")
        try:
            entry = await self._store.get(_key(session_id)) if _ID.fullmatch(session_id) else None
        except _OUTAGE as error:
            return _Unreadable(error)
        return _Session(session_id, entry)

    async def _finish(self, session: "_Session", scope: Scope, start: Message) -> None:
        start.setdefault("headers", [])
        headers = MutableHeaders(scope=start)
        cache_control = ", ".join(headers.getlist("Cache-Control"))
        session_id = await self._save(session, may_renew=not is_public(cache_control))
        if session_id is not None:
            headers.append("Set-Cookie", self._cookie(session_id, scope))
            headers["Cache-Control"] = made_private(cache_control)
        if session or session.entry or session.accessed:
            headers.add_vary_header("Cookie")

    async def _save(self, session: "_Session", *, may_renew: bool) -> str | None:
        """Returns the ID for the cookie, or an empty one to delete it.

        `None` leaves the browser's cookie alone, which may be that of a newer login by now.
        """
        value, entry = encode_json(session).encode(), session.entry
        if entry is None:
            return await self._create(value) if session else None
        if value == entry.value and not (may_renew and self._lifetime.is_due(entry)):
            return None
        key = _key(session.id)
        async with async_turn(key):
            if value == entry.value:
                return session.id if await self._renew(key, entry) else None
            if not session:
                await self._store.remove(key)
                return ""
            if not is_same_user(entry.json(), decode_json(value), self._user_fields):
                return await self._change_user(key, entry, value)
            # An ID keeps its user, so whatever is stored under it may be replaced.
            ttl = self._lifetime.stored_ttl
            version = await self._store.replace(key, value, ttl, entry.version, lambda _: True)
            return None if version is None else session.id

    async def _create(self, value: bytes) -> str:
        session_id = secrets.token_urlsafe(_ID_BYTES)
        await self._store.set(_key(session_id), value, self._lifetime.stored_ttl)
        return session_id

    async def _renew(self, key: str, entry: Entry) -> bool:
        try:
            return await self._lifetime.renew(self._store, key, entry)
        except _OUTAGE as error:
            # The page is right without it, and the next request tries again.
            log_outage("cannot renew a session", error)
            return False

    async def _change_user(self, key: str, entry: Entry, value: bytes) -> str | None:
        """Moves a session to a new ID. The old one goes last, so a failed write logs no one out."""
        session_id = await self._create(value)
        was_anonymous = is_same_user(entry.json(), {}, self._user_fields)
        if await self._store.remove(key) or was_anonymous:
            return session_id
        # The user has logged out meanwhile, and this request may only have edited that user.
        await self._store.remove(_key(session_id))
        return None

    def _cookie(self, session_id: str, scope: Scope) -> str:
        response = Response()
        response.set_cookie(
            self._name,
            session_id,
            max_age=self._max_age if session_id else 0,
            secure=self._https_only or scope.get("scheme") == "https",
            httponly=True,
            **self._attributes,
        )
        return response.headers["set-cookie"]


class RateLimit:
    """Admits `limit` requests in each `window`, counted exactly in a strong bucket.

    Use it as a FastAPI dependency, or `await` it with the request. It raises an `HTTPException`
    with status 429 above the limit, and with 503 in an outage unless `ignore_exceptions` is set.

    `key` says whose request it is, by default by the client's address, or its /64 in IPv6. Limits
    with the same `limit`, `window` and `key_prefix` share their counts. `options` are `approximate`
    and those of `annulet.connect`.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        limit: int,
        window: float | timedelta,
        key: Callable[[HTTPConnection], str] | None = None,
        key_prefix: str = "",
        ignore_exceptions: bool = False,
        **options: Any,
    ) -> None:
        if not isinstance(limit, int) or limit < 0:
            raise ValueError(f"limit must be an integer of at least 0, not {limit!r}")
        self._counters = Counters(Store(_LIMITS, url, key_prefix, options, blocking=False))
        self._limit = limit
        self._window = seconds("window", window, 0.001)
        self._key = key or _address
        self._ignores_exceptions = ignore_exceptions

    async def __call__(self, request: HTTPConnection) -> None:
        key = f"{self._limit}/{self._window:g}/{self._key(request)}"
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


class _Session(dict[str, Any]):
    """The contents of a session. Without an `entry` it is new, and never adopts `id`."""

    accessed = False

    def __init__(self, session_id: str, entry: Entry | None) -> None:
        super().__init__({} if entry is None else entry.json())
        self.id = session_id
        self.entry = entry

    def mark_accessed(self) -> None:
        """`request.session` calls this in newer versions of Starlette."""
        self.accessed = True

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
    mark_accessed = __getitem__ = __setitem__ = __delitem__ = __iter__ = __len__ = _raise


def _key(session_id: str) -> str:
    # A hash keeps live cookies out of exports, backups and error messages.
    return sha256(session_id.encode()).hexdigest()


def _address(request: HTTPConnection) -> str:
    host = request.client.host if request.client else ""
    try:
        address = IPv6Address(host.strip("[]").partition("%")[0])
    except ValueError:
        return host
    return str(address.ipv4_mapped or IPv6Network((address, _IPV6_PREFIX), strict=False))


def _adopt_replacement(session: _Session | _Unreadable, scope: Scope, own_app: object) -> None:
    """Applies `request.scope["session"] = {}`, unless an inner session middleware has done that."""
    found, app = scope.get("session"), scope.get("app")
    if found is session or not (found is None or type(found) is dict):
        return
    # Older versions of Starlette's middleware use a plain dictionary too.
    names = [getattr(one.cls, "__name__", "") for one in getattr(app, "user_middleware", ())]
    if sum(name.endswith("SessionMiddleware") for name in names) <= (app is own_app):
        session.clear()
        session.update(found or {})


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
