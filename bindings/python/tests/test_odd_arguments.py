"""Wrong types and unusual values must raise only standard Python errors or Annulet errors."""

from __future__ import annotations

import array
import asyncio
import math
import os
import random
from datetime import datetime, timedelta, timezone
from inspect import isawaitable
from typing import Any

import annulet
import annulet.sync
import pytest

# Typed as `Any`, so that it can be passed wherever a specific type is expected.
Odd: Any = object()
# Timeout for thousands of calls, generous enough for a busy machine.
PATIENCE = 120.0

RELEASED = memoryview(b"released")
RELEASED.release()


@pytest.fixture(scope="module")
def client(profile: str) -> Any:
    with annulet.sync.connect(profile=profile) as client:
        yield client


def test_wrong_types_are_type_errors_that_say_what_is_expected(client: Any) -> None:
    bucket = client.bucket("plain")
    with pytest.raises(TypeError, match="a key must be str or bytes-like, not int"):
        bucket.get(7)
    with pytest.raises(TypeError, match=r"value must be str or bytes-like, not NoneType.*put_json"):
        bucket.put("k", None)
    with pytest.raises(
        TypeError, match="a duration must be a number of seconds or a timedelta, not str"
    ):
        bucket.put("k", b"v", ttl="soon")
    with pytest.raises(
        TypeError, match="an expiry time must be a number of seconds since 1970 or a datetime"
    ):
        bucket.put("k", b"v", expires_at="tomorrow")
    with pytest.raises(TypeError):
        bucket.get("k", level=1)
    with pytest.raises(TypeError):
        bucket.get("k", "quorum")
    with pytest.raises(TypeError):
        client.bucket(7)
    with pytest.raises(TypeError, match=r"not str: use \[key\]"):
        bucket.multi_get("key")
    with pytest.raises(ValueError):
        bucket.multi_put([("k",)])
    with pytest.raises(UnicodeEncodeError):
        bucket.get("\ud800")
    with pytest.raises(ValueError, match="released"):
        bucket.put("k", RELEASED)


def test_counters_and_sets_take_plain_types_and_no_others() -> None:
    wrong: list[Any] = [7, "text", Odd]
    for value in wrong:
        with pytest.raises(TypeError, match="a value must be bytes-like"):
            annulet.counter_total(value)
    with pytest.raises(TypeError):
        annulet.counter_add(None, Odd)
    with pytest.raises(OverflowError):
        annulet.counter_add(None, 2**70)
    with pytest.raises(TypeError, match="wrap a single element in a list"):
        annulet.set_of("text")
    with pytest.raises(TypeError):
        annulet.set_of([Odd])
    assert annulet.set_elements(annulet.set_of({"a", b"b"})) == {b"a", b"b"}
    assert annulet.counter_total(annulet.counter_add(None, -3)) == -3


def test_numbers_out_of_range_are_refused_with_a_sentence(client: Any, profile: str) -> None:
    for most in (0, -1, 2**40, 2**200, -(2**200)):
        with pytest.raises(annulet.InvalidInput, match="connection limit"):
            annulet.sync.connect(profile=profile, connections_max=most)
    for replicas in (0, -1, 300, 2**70):
        with pytest.raises(annulet.InvalidInput, match="replicas"):
            client.create_bucket("odd", replicas=replicas)
    with pytest.raises(annulet.InvalidInput, match="page size"):
        client.bucket("plain").scan(page_entries=-1)
    with pytest.raises(OverflowError):
        client.bucket("plain").get("k", timeout=10**400)
    with pytest.raises((OverflowError, ValueError, annulet.InvalidInput)):
        client.bucket("plain").put("k", b"v", expires_at=datetime.min)


def test_everything_like_bytes_is_taken_and_times_of_every_kind(client: Any) -> None:
    bucket = client.bucket("plain")
    long = bytes(range(256)) * 400
    for value in (b"v", bytearray(b"v"), memoryview(b"v"), memoryview(b"xvx")[1:2]):
        bucket.put(bytearray(b"like bytes"), value)
        assert bucket.get(memoryview(b"like bytes")).value == b"v"
    bucket.put("long", long)
    assert bucket.get("long").value == long
    bucket.put("strided", memoryview(b"v-w-")[::2])
    assert bucket.get("strided").value == b"vw"
    bucket.put("array", array.array("H", [1, 2]))
    assert len(bucket.get("array").value) == 4
    written = bucket.multi_put([["as JSON gives", b"pairs"]])
    assert isinstance(written[0], annulet.Written)
    bucket.put("timed", b"v", ttl=timedelta(hours=1))
    assert bucket.get("timed", timeout=timedelta(seconds=5)).expires_at > 1e9
    later = datetime(2100, 1, 1, tzinfo=timezone.utc)
    bucket.put("timed", b"v", expires_at=later)
    assert bucket.get("timed").expires_at == later.timestamp()
    bucket.put("timed", b"v", ttl=math.inf)
    assert bucket.get("timed").expires_at is None
    # Mutating a buffer must not affect the value that was written from it.
    changing = bytearray(b"a" * 100_000)
    bucket.put("changing", changing)
    changing[:] = b"b" * 100_000
    assert bucket.get("changing").value == b"a" * 100_000


def refuse(*_: object) -> None:
    raise ValueError("not today")


# Special methods that all raise `ValueError`.
UNWILLING = dict.fromkeys(
    ("__getattr__", "__float__", "__index__", "__iter__", "__len__", "__call__"), refuse
)

# Using these values does not change them, so a seed reproduces the whole run.
ODD = [
    None, True, 0, 1, -1, 2**31, 2**63, 2**64, 2**200, 0.5, -0.5, -0.0, math.nan, math.inf,
    -math.inf, 1e308, "", "k", "ü", "\0", "\ud800", "x" * 5_000, "one", "r=9,w=9", b"", b"k",
    b"\x00\xff", b"x" * 5_000, bytearray(b"k"), memoryview(b"k"), memoryview(b"abcd").cast("I"),
    RELEASED, [], ["k"], [""], [None], [("k", b"v")], [("k",)], {}, {"k": b"v"},
    {"k": b"v"}.items(), (), set(), object(), type("Unwilling", (), UNWILLING)(), int, len, bytes,
    Exception(), timedelta(1), timedelta.max, datetime(2100, 1, 1), datetime.min, range(3), 1j,
]  # fmt: skip

OPTIONS = (
    "level", "timeout", "stale", "ttl", "expires_at", "context", "page_entries", "cursor", "mode",
    "replicas", "durability", "read_level", "write_level", "merge", "prefix", "must_exist",
    "start_after", "reverse", "limit", "nothing",
)  # fmt: skip

SETTINGS = (
    "profile", "timeout", "level", "zone", "region", "connections_max", "idle_after",
    "check_one_in", "url", "seeds", "ca", "cert", "key", "address_map", "lazy", "connect_timeout",
    "circuit_breaker", "failover",
)  # fmt: skip

POLICIES = (
    "mode", "replicas", "durability", "read_level", "write_level", "ttl", "merge", "grace",
    "max_bytes", "evict", "cache", "regions", "group_by", "group_max_bytes",
)  # fmt: skip

REFUSED = object()


def judged(given: Any, call: object) -> Any:
    """Returns the result, or `REFUSED` for an expected error. Fails on others, such as a panic."""
    refusals = (annulet.Error, TypeError, ValueError, OverflowError, AttributeError, BufferError)
    for one in given if isinstance(given, list) else [given]:
        is_refusal = isinstance(one, refusals) and not isinstance(one, annulet.Internal)
        if isinstance(one, BaseException) and not is_refusal:
            raise AssertionError(call) from one
    return REFUSED if isinstance(given, BaseException) else given


def tried(call: Any, *arguments: Any, **options: Any) -> Any:
    """Makes a blocking call and checks its outcome with `judged`."""
    try:
        given = call(*arguments, **options)
        if isinstance(given, (annulet.sync.Scan, annulet.sync.Watch)):
            # Some errors appear only with the first item.
            given = next(given, None)
    except BaseException as error:
        given = error
    return judged(given, (call, arguments, options))


async def awaited(call: Any, arguments: list[Any], options: dict[str, Any]) -> Any:
    """Makes an async call. For a scan or a watch, returns the first item."""
    given = call(*arguments, **options)
    if isinstance(given, (annulet.Scan, annulet.Watch)):
        return await anext(given, None)
    return await given if isawaitable(given) else given


@pytest.fixture
def draw(capfd: pytest.CaptureFixture[str]) -> random.Random:
    """A seeded random generator. Set `SEED` to reproduce a run."""
    seed = int(os.environ.get("SEED") or random.randrange(2**32))
    # Print the seed immediately, because an interpreter crash would lose captured output.
    with capfd.disabled():
        print(f"\nSEED={seed}", flush=True)
    return random.Random(seed)


def odd_calls(client: Any, draw: random.Random) -> list[tuple[Any, list[Any], dict[str, Any]]]:
    """Generates calls to the client, session and bucket methods, with random unusual arguments."""
    session = client.session()
    buckets = [client.bucket(name) for name in ("plain", "strong", "carts")]
    buckets.append(buckets[0].cached(60, 1 << 20))
    spared = ("close", "name", "create_bucket", "delete_bucket", "erase_deleted_buckets", "lock")
    calls: list[Any] = [
        getattr(of, name)
        for of in (*buckets, session.bucket("plain"), session, client)
        for name in dir(of)
        if not name.startswith("_") and name not in spared
    ]
    # A lock on a key that another call has written would wait for its whole timeout.
    calls += [lambda *given, **_: buckets[1].lock(*given, timeout=0)]
    assert len(calls) > 50
    calls += [annulet.counter_add, annulet.counter_total, annulet.set_elements, annulet.set_of]
    return [
        (
            draw.choice(calls),
            [draw.choice(ODD) for _ in range(draw.randrange(4))],
            {draw.choice(OPTIONS): draw.choice(ODD) for _ in range(draw.randrange(3))},
        )
        for _ in range(4_000)
    ]


def test_odd_arguments_at_random_harm_nobody(client: Any, draw: random.Random) -> None:
    refused = 0
    for call, arguments, options in odd_calls(client, draw):
        refused += tried(call, *arguments, **options) is REFUSED
    assert 1_000 < refused < 3_990
    bucket = client.bucket("plain")
    bucket.put("still", b"there")
    assert bucket.get("still").value == b"there"


def test_odd_arguments_at_random_harm_no_event_loop(profile: str, draw: random.Random) -> None:
    complaints: list[dict[str, Any]] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, complaint: complaints.append(complaint))
        async with annulet.connect(profile=profile) as client:
            calls = odd_calls(client, draw)
            refused = 0
            while calls:
                # Calls that start in the same loop iteration are batched, so start several at once.
                begun, calls = calls[:20], calls[20:]
                results = await asyncio.gather(
                    *(awaited(*call) for call in begun), return_exceptions=True
                )
                for call, given in zip(begun, results, strict=True):
                    refused += judged(given, call) is REFUSED
            assert 1_000 < refused < 3_990
            bucket = client.bucket("plain")
            await bucket.put("still", b"there")
            entry = await bucket.get("still")
            assert entry is not None and entry.value == b"there"

    asyncio.run(asyncio.wait_for(main(), PATIENCE))
    assert not complaints


def test_each_setting_of_a_connection_may_be_odd(profile: str) -> None:
    refused = done = 0
    # One bad setting at a time, because the first rejection would hide a second one.
    for name in SETTINGS:
        for odd in ODD:
            client = tried(annulet.sync.connect, **{"profile": profile, name: odd})
            if client is REFUSED:
                refused += 1
                continue
            done += 1
            tried(client.bucket("plain").exists, "k")
            client.close()
    assert refused > 200 and done > 20


def test_a_bucket_may_be_asked_for_by_odd_names_and_with_odd_policies(client: Any) -> None:
    asked: list[tuple[Any, dict[str, Any]]] = [(odd, {}) for odd in ODD]
    for policy in POLICIES:
        asked += [(f"odd-{policy}-{number}", {policy: odd}) for number, odd in enumerate(ODD)]
    refused = done = 0
    for name, policies in asked:
        made = tried(client.create_bucket, name, **policies)
        if made is REFUSED:
            refused += 1
            continue
        done += 1
        client.delete_bucket(made.name)
    assert refused > 200 and done > 10


def test_an_operation_runs_once(profile: str) -> None:
    async def main() -> None:
        connecting = annulet.connect(profile=profile)
        async with connecting as client:
            await client.bucket("plain").put("once", b"v")
        with pytest.raises(RuntimeError):
            await connecting

    asyncio.run(main())
