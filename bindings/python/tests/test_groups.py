"""Key groups in the iterators and the adapters. The conformance cases check the scans' results."""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Iterator
from typing import Any

import annulet.sync
import flask
import pytest
from annulet.cachelib import AnnuletCache as CachelibCache
from annulet.caching import memoize
from annulet.flask_session import Session
from annulet.limits import AnnuletStorage, AsyncAnnuletStorage
from django.core.exceptions import ImproperlyConfigured
from limits.errors import ConfigurationError
from test_adapters import django_cache

SLASH, COLON, BAR = (f"annulet:///grouped-{ord(one)}?timeout_ms=30000" for one in "/:|")
KEYS = [b"paged/%d" % number for number in range(6)]
REFUSAL = "groups its keys by.*without `--group-by`"


@pytest.fixture(scope="module", autouse=True)
def client(profile: str) -> Iterator[annulet.sync.Client]:
    with annulet.sync.connect(profile=profile, timeout=30) as admin:
        names = [
            admin.create_bucket(f"grouped-{ord(one)}", mode="lww", group_by=one).name
            for one in "/:|"
        ]
        admin.bucket(names[0]).multi_put(dict.fromkeys(KEYS, "v"))
        yield admin
        for name in names:
            admin.delete_bucket(name)


@pytest.fixture
def bucket(client: annulet.sync.Client) -> annulet.sync.Bucket:
    return client.bucket("grouped-47")


@pytest.mark.parametrize("limit", [None, 2])
def test_a_scan_of_one_page_is_over_after_one_step(bucket: Any, limit: int | None) -> None:
    scan = bucket.scan(prefix="paged/", reverse=True, limit=limit)
    wanted = KEYS[::-1][:limit]
    assert [next(scan) for _ in wanted] == wanted
    assert scan.is_over
    assert (list(scan), scan._seen) == ([], 1)
    assert (scan.cursor is None) == (limit is None)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limit", [1, 3, 4, 6])
def test_paging_by_cursor_ends_and_returns_each_key_once(
    bucket: annulet.sync.Bucket, limit: int, reverse: bool
) -> None:
    found: list[bytes] = []
    cursor = None
    for _ in range(len(KEYS) + 1):
        scan = bucket.scan(prefix="paged/", reverse=reverse, limit=limit, cursor=cursor)
        found += scan
        if (cursor := scan.cursor) is None:
            break
    assert (found, cursor) == (sorted(KEYS, reverse=reverse), None)


def test_a_cursor_inside_a_reversed_page_repeats_that_page(bucket: annulet.sync.Bucket) -> None:
    scan = bucket.scan(prefix="paged/", reverse=True, page_entries=2, limit=5)
    assert [next(scan) for _ in range(3)] == KEYS[:2:-1]
    assert list(bucket.scan(prefix="paged/", reverse=True, cursor=scan.cursor)) == KEYS[3::-1]


def test_a_pickled_policy_keeps_its_groups(client: annulet.sync.Client) -> None:
    policy = pickle.loads(pickle.dumps(client.set_bucket("grouped-58", group_max_bytes=1 << 20)))
    assert (policy.group_by, policy.group_max_bytes) == (":", 1 << 20)


def test_adapters_refuse_a_separator_of_their_prefix_before_they_write(
    client: annulet.sync.Client,
) -> None:
    calls: list[tuple[type[Exception], Any]] = [
        (ImproperlyConfigured, lambda: django_cache(SLASH, "").set("k", 1)),
        (ImproperlyConfigured, lambda: django_cache(COLON, "").set_many({"k": 1})),
        (ImproperlyConfigured, lambda: django_cache(SLASH, "", IGNORE_EXCEPTIONS=True).get("k")),
        (ImproperlyConfigured, lambda: asyncio.run(django_cache(SLASH, "").aget_or_set("k", 1))),
        (RuntimeError, lambda: CachelibCache(SLASH).set("k", 1)),
        (ConfigurationError, lambda: AnnuletStorage(SLASH, approximate=True).incr("k", 60)),
        (ConfigurationError, lambda: asyncio.run(AsyncAnnuletStorage(f"async+{SLASH}").get("k"))),
    ]
    for kind, call in calls:
        with pytest.raises(kind, match=REFUSAL):
            call()
    assert list(client.bucket("grouped-58").scan()) == []
    assert [
        key for key in client.bucket("grouped-47").scan() if not key.startswith(b"user:")
    ] == KEYS


def test_flask_sessions_refuse_the_separator_of_their_own_prefix() -> None:
    app = flask.Flask(__name__)
    app.config.update(TESTING=True, SESSION_CACHELIB=CachelibCache(COLON, approximate=True))
    app.config["SESSION_USER_FIELDS"] = ["user"]
    Session(app)
    app.add_url_rule("/", "log_in", lambda: flask.session.setdefault("user", "ada"))
    with pytest.raises(RuntimeError, match=REFUSAL):
        app.test_client().get("/")


def test_an_adapter_accepts_another_separator() -> None:
    cache = django_cache(BAR, "")
    cache.set("user:1|name", "Ada")
    assert cache.get("user:1|name") == "Ada"


def test_memoize_refuses_only_a_separator_before_the_first_field(
    bucket: annulet.sync.Bucket,
) -> None:
    async def awaitable(number: int) -> int:
        return number

    def blocking(number: int) -> int:
        return number

    with pytest.raises(annulet.InvalidInput, match=REFUSAL):
        memoize(COLON, "user:{number}")(blocking)(7)
    with pytest.raises(annulet.InvalidInput, match=REFUSAL):
        asyncio.run(memoize(SLASH, "pages/{number}")(awaitable)(7))
    assert memoize(SLASH, "user:{number}/page")(blocking)(7) == 7
    assert bucket.exists("user:7/page")


def test_the_locks_of_computations_are_in_different_groups(client: annulet.sync.Client) -> None:
    client.create_bucket("grouped-locks", mode="strong", group_by="/")
    pages, held = client.bucket("grouped-124"), list[bytes]()

    def inner() -> str:
        held.extend(client.bucket("grouped-locks").scan())
        return "v"

    def outer() -> bytes:
        return pages.get_or_compute("inner", inner, locks="grouped-locks").value

    pages.get_or_compute("outer", outer, locks="grouped-locks")
    client.delete_bucket("grouped-locks")
    assert len({name.partition(b"/")[0] for name in held}) == 2
