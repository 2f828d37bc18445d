"""`mock.create_autospec` gives mocks that are called as the real objects are."""

from __future__ import annotations

import ast
import asyncio
from pathlib import Path
from unittest import mock

import annulet
import pytest


@pytest.mark.parametrize("name", ["Bucket", "Client", "Lock", "Session"])
def test_exactly_the_methods_that_return_coroutines_have_awaitable_mocks(name: str) -> None:
    stub = ast.parse(Path(annulet.__file__).with_suffix(".pyi").read_text())
    [declared] = [node for node in stub.body if getattr(node, "name", None) == name]
    awaiting = mock.create_autospec(getattr(annulet, name), instance=True)
    blocking = mock.create_autospec(getattr(annulet.sync, name), instance=True)
    for method in ast.walk(declared):
        if isinstance(method, ast.FunctionDef) and method.returns:
            is_awaited = ast.unparse(method.returns).startswith("_Call[")
            is_awaitable = isinstance(getattr(awaiting, method.name), mock.AsyncMock)
            assert is_awaitable == is_awaited, method.name
            assert not isinstance(getattr(blocking, method.name), mock.AsyncMock), method.name


def test_a_mocked_call_is_awaited_and_a_mocked_lock_is_entered() -> None:
    bucket = mock.create_autospec(annulet.Bucket, instance=True)
    bucket.increment.return_value = 7

    async def main() -> None:
        async with bucket.lock("report", 10):
            assert await bucket.increment("visits", 1, ttl=60) == 7

    asyncio.run(main())
    bucket.increment.assert_awaited_once_with("visits", by=1, ttl=60)


@pytest.mark.parametrize("kind", [annulet.Bucket, annulet.sync.Bucket])
def test_a_mock_checks_the_signature(kind: type) -> None:
    bucket = mock.create_autospec(kind, instance=True)
    with pytest.raises(TypeError, match="value"):
        bucket.put("k")
    with pytest.raises(TypeError, match="levle"):
        bucket.get("k", levle="one")
