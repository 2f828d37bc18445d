"""Django's cache and session tests. test_django.py runs this module with Django's own runner."""

from __future__ import annotations

from annulet.django import AnnuletCache
from annulet.django_sessions import SessionStore
from asgiref.sync import async_to_sync
from cache import tests as cache_tests
from django.core.cache import caches
from django.test import TestCase, override_settings
from sessions_tests import tests as session_tests
from upstream import LWW, STRONG

METHODS = (
    "add", "clear", "delete", "delete_many", "get", "get_many", "has_key", "incr", "set",
    "set_many", "touch",
)  # fmt: skip


def through_async(name):
    def call(self, *arguments, **options):
        return async_to_sync(getattr(self, f"a{name}"))(*arguments, **options)

    return call


# Upstream tests the async methods only on its dummy cache, so this sends the blocking tests there.
AsyncCache = type("AsyncCache", (AnnuletCache,), {name: through_async(name) for name in METHODS})


def using(url, backend="annulet.django.AnnuletCache", **options):
    base = {"BACKEND": backend, "LOCATION": url, "OPTIONS": options}
    setting = cache_tests.caches_setting_for_tests(base=base, exclude={"cull", "zero_cull"})
    return override_settings(CACHES=setting)


class CacheTests(cache_tests.BaseCacheTests):
    def tearDown(self):
        # Upstream clears only the default cache, which here leaves other prefixes alone.
        caches["prefix"].clear()
        super().tearDown()


@using(STRONG)
class StrongTests(CacheTests, TestCase):
    pass


@using(STRONG, f"{__name__}.AsyncCache")
class AsyncTests(CacheTests, TestCase):
    pass


@using(LWW, approximate=True)
class ApproximateTests(CacheTests, TestCase):
    pass


@using(STRONG)
class EngineTests(session_tests.SessionTestsMixin, TestCase):
    backend = SessionStore


@using(LWW, approximate=True)
class ApproximateEngineTests(EngineTests):
    pass


@using(STRONG)
class CacheSessionTests(session_tests.CacheSessionTests):
    pass


@using(STRONG)
class CacheDBSessionTests(session_tests.CacheDBSessionTests):
    pass
