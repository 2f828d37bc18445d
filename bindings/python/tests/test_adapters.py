"""Adapter behavior that the frameworks' own suites, run by `adapter_tests`, do not cover."""

from __future__ import annotations

import asyncio
import pickle
from typing import Any

import annulet.sync
import flask
import flask_caching
import pytest
from annulet.cachelib import AnnuletCache as CachelibCache
from annulet.django import AnnuletCache as DjangoCache
from annulet.limits import AnnuletStorage, AsyncAnnuletStorage
from django.core.exceptions import ImproperlyConfigured
from limits import parse
from limits.errors import ConfigurationError, StorageError
from limits.strategies import FixedWindowRateLimiter
from servers import stopped
from test_processes import run

STRONG = "annulet:///strong?timeout_ms=30000"
LWW = "annulet:///plain?timeout_ms=30000"


def django_cache(url: str, prefix: str, **options: Any) -> DjangoCache:
    return DjangoCache(url, {"KEY_PREFIX": prefix, "OPTIONS": options})


def test_add_and_incr_are_exact_in_processes_forked_after_the_first_use(profile: str) -> None:
    script = f"""
        import multiprocessing
        from annulet import cachelib, django, limits

        first = django.AnnuletCache({STRONG!r}, {{"KEY_PREFIX": "forked"}})
        second = cachelib.AnnuletCache({STRONG!r}, key_prefix="forked")
        third = limits.AnnuletStorage({STRONG!r}, key_prefix="forked")
        first.set("count", 0)
        start = multiprocessing.get_context("fork").Barrier(4)

        def work(_):
            start.wait()
            return [
                (
                    first.add(f"key{{n}}", 1), second.add(f"key{{n}}", 1),
                    first.incr("count"), second.inc("count"), third.incr("count", 600),
                )
                for n in range(10)
            ]

        with multiprocessing.get_context("fork").Pool(4) as pool:
            results = list(zip(*sum(pool.map(work, range(4), 1), [])))
        assert [sum(added) for added in results[:2]] == [10, 10], results
        assert all(sorted(counts) == list(range(1, 41)) for counts in results[2:]), results
        print(first.get("count"))
    """
    assert run(script, profile) == "40\n"


def test_async_increments_are_exact_and_share_data_with_blocking_calls() -> None:
    cache = django_cache(STRONG, "async")
    storage = AsyncAnnuletStorage(f"async+{STRONG}", key_prefix="async")

    async def main() -> None:
        assert sum(await asyncio.gather(*(cache.aadd("count", 0) for _ in range(10)))) == 1
        counts = await asyncio.gather(*(cache.aincr("count") for _ in range(50)))
        assert sorted(counts) == list(range(1, 51))
        assert await storage.incr("count", 600, 3) == 3

    asyncio.run(main())
    assert cache.get("count") == 50
    assert AnnuletStorage(STRONG, key_prefix="async").get("count") == 3


def test_an_lww_bucket_refuses_add_and_incr_and_names_the_fix() -> None:
    first, second = django_cache(LWW, "refused"), CachelibCache(LWW, key_prefix="refused")
    first.set("k", 1)
    calls: list[tuple[type[Exception], Any]] = [
        (ImproperlyConfigured, lambda: first.add("new", 1)),
        (ImproperlyConfigured, lambda: first.incr("k")),
        (ImproperlyConfigured, lambda: asyncio.run(first.aincr("k"))),
        (RuntimeError, lambda: second.add("new", 1)),
        (RuntimeError, lambda: second.inc("new")),
        (ConfigurationError, lambda: AnnuletStorage(LWW).incr("new", 60)),
    ]
    for kind, call in calls:
        with pytest.raises(kind, match=r"`plain`.*--mode strong.*approximate"):
            call()
    assert first.get_many(["k", "new"]) == {"k": 1}
    assert not second.has("new")


def test_approximate_counters_keep_their_expiry_time() -> None:
    storage = AnnuletStorage(LWW, key_prefix="approximate", approximate=True)
    assert storage.incr("k", 600) == 1
    expiry = storage.get_expiry("k")
    assert storage.incr("k", 6000, 2) == 3
    assert storage.get_expiry("k") == pytest.approx(expiry, abs=0.002)
    cache = django_cache(LWW, "approximate", approximate=True)
    assert [cache.add("k", 1, None), cache.add("k", 5), cache.incr("k")] == [True, False, 2]
    with pytest.raises(ValueError, match="not found"):
        cache.incr("missing")


def test_clear_touches_no_other_prefix_framework_or_key(profile: str) -> None:
    prefixes = ["", "site", "site2", "site:1", "site/1"]
    caches: list[Any] = [django_cache(STRONG, prefix) for prefix in prefixes]
    caches += [CachelibCache(STRONG, key_prefix=prefix) for prefix in prefixes]
    storage = AnnuletStorage(STRONG, key_prefix="site")
    with annulet.sync.connect(profile=profile) as client:
        client.bucket("strong").put("site:1:k", "unrelated")
        storage.incr("k", 600)
        for cache in caches:
            cache.set("k", 1)
        for cleared, cache in enumerate(caches, 1):
            cache.clear()
            assert [one.get("k") for one in caches] == [None] * cleared + [1] * (10 - cleared)
        assert storage.reset() == 1
        assert client.bucket("strong").exists("site:1:k")


def test_only_a_missing_key_makes_incr_raise_the_value_error_that_django_users_catch() -> None:
    cache = django_cache(STRONG, "errors")
    cache.set_many({"text": "1", "most": 2**63 - 1, "huge": 10**5000, "flag": True})
    for key, kind in (("text", TypeError), ("most", OverflowError), ("missing", ValueError)):
        with pytest.raises(kind):
            cache.incr(key)
    assert cache.get("huge") == 10**5000 and cache.get("flag") is True


def test_mistakes_in_the_settings_are_reported() -> None:
    with pytest.raises(TypeError, match="timeuot"):
        django_cache(STRONG, "", timeuot=1)
    with pytest.raises(TypeError, match="approximate"):
        django_cache(LWW, "", approximate="False")
    with pytest.raises(annulet.InvalidInput, match="annulet://"):
        django_cache("redis://localhost", "").get("k")
    with pytest.raises(ImproperlyConfigured, match="siblings"):
        for value in range(2):
            django_cache("annulet:///carts", "", MAX_ENTRIES=1).set("k", value)


def test_an_adapter_is_created_without_servers(testbed: dict[str, Any]) -> None:
    options = {"profile": testbed["profiles"]["unreachable"], "timeout": 0.05}
    storage = AnnuletStorage("annulet:///strong", wrap_exceptions=True, **options)
    assert not storage.check()
    with pytest.raises(StorageError):
        storage.incr("k", 60)


@pytest.mark.parametrize("has_breaker", [True, False])
def test_adapters_stop_waiting_for_a_hung_cluster_by_default(
    testbed: dict[str, Any], has_breaker: bool
) -> None:
    def is_rejected(adapter: Any) -> bool:
        with pytest.raises((annulet.Timeout, annulet.Unavailable)) as failure:
            adapter.get("k")
        return "circuit breaker" in failure.value.message

    options = {"profile": testbed["profiles"]["lonely"], "timeout": 0.1}
    options |= {} if has_breaker else {"circuit_breaker": False}
    adapters = [
        django_cache("", "", **options),
        CachelibCache(**options),
        AnnuletStorage(**options),
    ]
    with stopped(testbed):
        assert any(map(is_rejected, adapters * (20 if has_breaker else 1))) == has_breaker
        assert list(map(is_rejected, adapters)) == [has_breaker] * 3


def test_the_cachelib_backend_refuses_flask_caching_without_a_prefix() -> None:
    def cache(**options: str) -> flask_caching.Cache:
        config = {"CACHE_TYPE": "annulet.cachelib.AnnuletCache", "CACHE_OPTIONS": options}
        return flask_caching.Cache(flask.Flask("site"), config=config)

    with pytest.raises(RuntimeError, match=r"annulet\.flask_caching\.AnnuletCache"):
        cache(url=STRONG)
    assert cache(url=STRONG, key_prefix="pages").set("k", 1)


@pytest.mark.parametrize("url", [STRONG, LWW])
def test_incr_stores_what_it_returns_or_raises(url: str) -> None:
    cache: Any = django_cache(url, "steps", approximate=True)
    cache.set("k", 1)
    for step, kind in ((0.5, TypeError), (2**63, OverflowError), (2**63 - 1, OverflowError)):
        with pytest.raises(kind):
            cache.incr("k", step)
    assert cache.get("k") == 1


def test_limits_that_differ_share_no_count() -> None:
    limiter = FixedWindowRateLimiter(AnnuletStorage(STRONG, key_prefix="different"))
    for text in ("2/hour", "1/hour", "1/2 hours", "1/day"):
        assert limiter.hit(parse(text), "visitor"), text


@pytest.mark.parametrize("ignore", [False, True])
def test_a_cache_that_was_used_can_be_sent_to_another_process(ignore: bool) -> None:
    cache = CachelibCache(STRONG, key_prefix="pickled", ignore_exceptions=ignore)
    cache.set("k", "v")
    assert pickle.loads(pickle.dumps(cache)).get("k") == "v"
