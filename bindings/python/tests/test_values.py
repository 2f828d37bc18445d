"""Text, JSON and pickles."""

from __future__ import annotations

import copy
import math
import pickle
from collections.abc import Iterator
from typing import Any

import annulet.sync
import pytest


@pytest.fixture(scope="module")
def client(profile: str) -> Iterator[Any]:
    with annulet.sync.connect(profile=profile) as client:
        yield client


def fields(result: object) -> dict[str, Any]:
    hidden = "_" if getattr(result, "is_merged", True) else ("_", "value")
    found = {name: getattr(result, name) for name in dir(result) if not name.startswith(hidden)}
    return {name: value for name, value in found.items() if not callable(value)}


def copies(value: Any) -> list[Any]:
    protocols = range(pickle.HIGHEST_PROTOCOL + 1)
    return [copy.deepcopy(value), *(pickle.loads(pickle.dumps(value, p)) for p in protocols)]


def test_every_result_type_can_be_pickled(client: Any) -> None:
    carts = client.bucket("carts")
    results = [carts.put("pickled", value, ttl=600) for value in ("tent", "boots")]
    results += [carts.get("pickled"), *carts.scan_entries(prefix="pickled"), *client.buckets()]
    results.append(client.bucket("strong").increment_detailed("pickled", -3, ttl=600))
    results += [client.bucket_move_status("carts"), client.erasure_status()]
    exported = (getattr(annulet, name) for name in annulet.__all__)
    native = {one for one in exported if isinstance(one, type) and one.__module__ == "annulet"}
    assert set(map(type, results)) == native
    for result in results:
        for again in copies(result):
            assert type(again) is type(result)
            assert fields(again) == fields(result) != {}
            assert repr(again) == repr(result)
    assert all(again is annulet.DELETE for again in copies(annulet.DELETE))


def test_unmerged_siblings_have_no_value(client: Any) -> None:
    carts = client.bucket("carts")
    for item in ("milk", "eggs"):
        carts.put_json("unmerged", [item])
    for entry in (carts.get("unmerged"), *carts.scan_entries(prefix="unmerged")):
        assert sorted(entry.siblings) == [b'["eggs"]', b'["milk"]']
        for read in (lambda one: one.value, type(entry).text, type(entry).json):
            with pytest.raises(annulet.Conflict, match="2 unmerged values"):
                read(entry)


def test_a_policy_that_was_pickled_before_size_limits_has_none() -> None:
    policy = annulet.BucketPolicy("b", "lww", 3, "group", "quorum", "quorum", None, None, 60)
    assert (policy.max_bytes, policy.evict) == (None, False)


@pytest.mark.parametrize("kind", annulet.Error.__subclasses__())
def test_every_error_can_be_pickled_with_its_notes(kind: type[annulet.Error]) -> None:
    error = kind("failed", outcome="unknown", retryable=True, op_id="1-2")
    error.__notes__ = ["while saving the cart"]
    for again in copies(error):
        assert (type(again), str(again), vars(again)) == (kind, str(error), vars(error))


def test_every_write_takes_text(client: Any) -> None:
    bucket = client.bucket("strong")
    written = bucket.put_if_absent("text/1", "a")
    bucket.put_if_version("text/1", "ä", written.version)
    bucket.update("text/1", lambda old: old.decode() + "ö")
    bucket.multi_put({"text/2": "ü"})
    assert bucket.get("text/1").value == "äö".encode()
    assert sorted(entry.text() for entry in bucket.scan_entries(prefix="text/")) == ["äö", "ü"]
    with pytest.raises(UnicodeEncodeError):
        bucket.put("text/1", "\ud800")
    with pytest.raises(TypeError):
        bucket.put("text/1", "v", context="text is no context")


def test_json_is_standard_and_other_values_are_refused(client: Any) -> None:
    bucket = client.bucket("plain")
    value = {"name": "Ada", "tags": [1, 2.5, None, True]}
    bucket.put_json("json/1", value)
    assert [entry.json() for entry in bucket.scan_entries(prefix="json/")] == [value]
    with pytest.raises(annulet.InvalidInput, match="cannot serialize") as refused:
        bucket.put_json("json/1", math.nan)
    assert refused.value.outcome == "not_applied"
    with pytest.raises(TypeError):
        bucket.put_json("json/1", object())
    assert bucket.get("json/1").json() == value
    for stored, message in ((b"\xff", "not UTF-8"), (b"{", "not JSON"), (b"[" * 10**5, "not JSON")):
        bucket.put("json/1", stored)
        with pytest.raises(annulet.InvalidInput, match=message):
            bucket.get("json/1").json()
