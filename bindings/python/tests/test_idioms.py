"""Python-only features of the API. `mypy` checks the annotations here."""

from __future__ import annotations

import asyncio
import pickle
import re
from pathlib import Path

import annulet
import pytest


def test_the_version_is_that_of_the_workspace() -> None:
    manifest = (Path(__file__).parents[3] / "Cargo.toml").read_text()
    assert annulet.__version__ == re.findall(r'(?m)^version = "(.*)"', manifest)[0]


def test_a_blocking_multi_key_call_raises_its_first_error(profile: str) -> None:
    with annulet.sync.connect(profile=profile, timeout=30) as client:
        bucket = client.bucket("plain")
        with pytest.raises(annulet.InvalidInput) as raised:
            bucket.multi_put({"": "v", "k" * 5000: "v", "raising/1": "v"})
        first = bucket.multi_put({"": "v"}, raise_on_error=False)[0]
        assert isinstance(first, annulet.Error)
        assert raised.value.message.endswith(first.message)
        assert len(pickle.loads(pickle.dumps(raised.value)).results) == 3
        keys = ["raising/1", "raising/absent"]
        found: list[annulet.Entry | None] = bucket.multi_get(keys, raise_on_error=True)
        assert [entry and entry.value for entry in found] == [b"v", None]
        with pytest.raises(annulet.InvalidInput):
            bucket.multi_delete([""])


def test_an_awaited_multi_key_call_raises_its_first_error_on_request(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            bucket = client.bucket("plain")
            assert await bucket.multi_get(["raising/absent"], raise_on_error=True) == [None]
            with pytest.raises(annulet.InvalidInput):
                await bucket.multi_get(["raising/absent", ""], raise_on_error=True)
            # The arguments are checked by the call, before it is awaited.
            with pytest.raises(TypeError):
                _ = bucket.multi_get("one key", raise_on_error=True)

    asyncio.run(main())


def test_a_level_is_any_string_and_a_scanned_value_is_bytes(profile: str) -> None:
    level: str = "r=2,w=2"
    with annulet.sync.connect(profile=profile, timeout=30) as client:
        bucket = client.bucket("plain")
        bucket.put("narrowed/1", "v", level=level)
        values: list[bytes] = [entry.value for entry in bucket.scan_entries(prefix="narrowed/")]
        assert values == [b"v"]
