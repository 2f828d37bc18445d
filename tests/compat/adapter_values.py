"""Uses each Python cache and limiter once: adapter_values.py WRITER LIFETIME. See adapters.py."""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

from annulet import sync
from annulet.cachelib import AnnuletCache
from annulet.caching import memoize
from annulet.limits import AnnuletStorage
from annulet.starlette import RateLimit
from django.conf import settings
from django.core.cache import caches
from flask import Flask
from flask_caching import Cache
from limits import RateLimitItemPerSecond
from limits.strategies import FixedWindowRateLimiter
from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection

WRITER, LIFETIME = sys.argv[1], int(sys.argv[2])
CACHE, LIMITS = (f"annulet:///{name}?timeout_ms=60000" for name in ("cache", "limits"))
VALUE = {"writer": WRITER, "items": [1, 2.5, "naïve", None]}
LIMIT = 5


def entries(cache: Any) -> list[Any]:
    """Integers have an encoding of their own."""
    for key, value in [("page", VALUE), ("count", int(WRITER.replace(".", "")))]:
        if cache.get(key) is None:
            cache.set(key, value, LIFETIME)
    return [cache.get("page"), cache.get("count")]


def django_cache() -> Any:
    backend = {"BACKEND": "annulet.django.AnnuletCache", "LOCATION": CACHE}
    settings.configure(CACHES={"default": backend})
    return caches["default"]


def flask_cache() -> Any:
    backend = "annulet.flask_caching.AnnuletCache"
    return Cache(Flask("site"), config={"CACHE_TYPE": backend, "CACHE_OPTIONS": {"url": CACHE}})


@memoize(CACHE, "user:{number}:{name}", ttl=LIFETIME)
def memoized(number: int, name: str) -> dict[str, Any]:
    return VALUE


def computed() -> str:
    with sync.connect(CACHE) as client:
        entry = client.bucket("cache").get_or_compute("computed", lambda: WRITER, ttl=LIFETIME)
        return entry.text()


def limits_count() -> int:
    limiter = FixedWindowRateLimiter(AnnuletStorage(LIMITS))
    item = RateLimitItemPerSecond(LIMIT, LIFETIME)
    limiter.hit(item, "visitor")
    return LIMIT - limiter.get_window_stats(item, "visitor").remaining


async def starlette_count() -> int:
    """It reports no count, so this tells only a first request from a later one."""
    try:
        request = HTTPConnection({"type": "http", "client": ("192.0.2.1", 1)})
        await RateLimit(LIMITS, limit=1, window=LIFETIME)(request)
    except HTTPException as refusal:
        assert refusal.status_code == 429
        return 2
    return 1


cached = {
    "django": entries(django_cache()),
    "cachelib": entries(AnnuletCache(CACHE)),
    "flask-caching": entries(flask_cache()),
    "memoize": memoized(7, "Ada Lovelace"),
    "get_or_compute": computed(),
}
counts = {"limits": limits_count(), "starlette": asyncio.run(starlette_count())}
print(json.dumps({"caches": cached, "limits": counts}))
