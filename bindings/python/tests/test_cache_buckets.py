"""The cache adapters with an evicting bucket, and with a near cache."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Iterator
from hashlib import sha256
from itertools import count
from typing import Any

import annulet.sync
import flask_session  # type: ignore[import-untyped]
import pytest
from annulet._store import _Connection
from annulet.cachelib import AnnuletCache as CachelibCache
from annulet.django import AnnuletCache as DjangoCache
from annulet.django_sessions import SessionStore
from annulet.flask_session import Session
from annulet.limits import AnnuletStorage
from django.contrib.sessions.backends.cache import SessionStore as CacheSessionStore
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse
from django.test import RequestFactory, override_settings
from django.views.decorators.cache import cache_page
from servers import stopped
from test_frameworks import OUTAGE, STRONG, django_site, flask_site, log_in, visit
from test_processes import run

NEAR = {"max_stale": 3600, "max_bytes": 1 << 20}


@pytest.fixture(scope="module")
def url(testbed: dict[str, Any]) -> Iterator[str]:
    with annulet.sync.connect(profile=testbed["profiles"]["main"], timeout=30) as admin:
        admin.create_bucket("evicting", cache=64 << 20)
        yield "annulet:///evicting?timeout_ms=30000"
        admin.delete_bucket("evicting")


@pytest.fixture
def near_caches(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Records each use of a near cache."""
    uses: list[object] = []
    original = _Connection.bucket

    def bucket(self: Any, blocking: bool, near: Any = None) -> Any:
        uses.extend([near] if near else [])
        return original(self, blocking, near)

    monkeypatch.setattr(_Connection, "bucket", bucket)
    return uses


@pytest.mark.parametrize("near", [None, NEAR])
def test_get_or_set_needs_no_strong_bucket_but_add_does(url: str, near: Any) -> None:
    prefix = {"KEY_PREFIX": uuid.uuid4().hex}
    cache = DjangoCache(url, {**prefix, "OPTIONS": {"near_cache": near}})
    other = DjangoCache(url, {**prefix, "OPTIONS": {"timeout": 29}})
    compute = count().__next__
    assert [cache.get_or_set("a", compute) for _ in range(2)] == [0, 0]
    assert [asyncio.run(cache.aget_or_set("b", compute)) for _ in range(2)] == [1, 1]
    assert [cache.get_or_set("none", value) for value in (None, 1)] == [None, None]
    assert [cache.get_or_set("brief", value, 0) for value in (1, 2)] == [1, 2]
    assert cache.get_or_set("race", lambda: other.set("race", "first")) == "first"
    with pytest.raises(ImproperlyConfigured):
        cache.add("lock", 1)


@pytest.mark.parametrize("near", [None, NEAR])
def test_cache_page_renders_a_page_once(url: str, near: Any) -> None:
    renders = count()
    site = django_site(url, uuid.uuid4().hex, OPTIONS={"near_cache": near})
    with site, override_settings(ALLOWED_HOSTS=["testserver"], USE_I18N=False):
        view: Any = cache_page(600)(lambda _: HttpResponse(str(next(renders))))
        pages = [view(RequestFactory().get(path)).content for path in ("/a", "/b", "/a")]
    assert pages == [b"0", b"1", b"0"]


def test_a_near_cache_is_off_by_default_and_shared_by_backends(testbed: dict[str, Any]) -> None:
    options: dict[str, Any] = {"profile": testbed["profiles"]["lonely"], "timeout": 2}
    near: dict[str, Any] = {**options, "near_cache": NEAR}

    def read() -> None:
        # Django makes a backend for each thread.
        django, cachelib = DjangoCache("", {"OPTIONS": near}), CachelibCache(**near)
        assert django.get("a") is asyncio.run(django.aget("b")) is cachelib.get("a") is None
        assert django.get_many("cd") == asyncio.run(django.aget_many("ef")) == {}
        assert cachelib.get_many("b", "c") == [None, None]

    read()
    with stopped(testbed):
        read()
        for cache in (DjangoCache("", {"OPTIONS": options}), CachelibCache(**options)):
            with pytest.raises(OUTAGE):
                cache.get("a")


def test_sessions_and_counters_never_use_the_near_cache(
    url: str, near_caches: list[object]
) -> None:
    def hashed(key: str, *_: object) -> str:
        return sha256(key.encode()).hexdigest()

    with django_site(STRONG, "near", OPTIONS={"near_cache": NEAR}, KEY_FUNCTION=hashed):
        for engine in (SessionStore, CacheSessionStore):
            assert engine(log_in(engine))["user"] == "Ada"
            assert asyncio.run(engine(log_in(engine)).aget("user")) == "Ada"
    cache = CachelibCache(url, near_cache=NEAR, approximate=True)
    for extension in (Session, flask_session.Session):
        app = flask_site(url, extension, SESSION_CACHELIB=cache)
        assert visit(app, "/user", visit(app, "/login")[1])[0] == "Ada"
    assert cache.inc("counter") == 1
    assert not near_caches
    assert cache.get("counter") == 1 and near_caches
    with pytest.raises(TypeError, match="near_cache"):
        AnnuletStorage(STRONG, near_cache=NEAR)


def test_a_forked_worker_starts_with_an_empty_near_cache(url: str, profile: str) -> None:
    script = f"""
        import os
        from annulet.cachelib import AnnuletCache

        cache = AnnuletCache({url!r}, near_cache={NEAR})
        assert cache.get("forked") is None
        if os.fork() == 0:
            AnnuletCache({url!r}, timeout=29).set("forked", "new")
            print(cache.get("forked"), flush=True)
            os._exit(0)
        os.wait()
    """
    assert run(script, profile) == "new\n"


@pytest.mark.parametrize("near", [True, {}, NEAR | {"ttl": 1}, NEAR | {"max_bytes": "1MiB"}])
def test_a_malformed_option_fails_at_startup(near: Any) -> None:
    with pytest.raises(TypeError, match="near_cache must be"):
        CachelibCache(near_cache=near)
