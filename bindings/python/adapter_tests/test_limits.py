"""The fixed-window and storage tests of limits."""

from __future__ import annotations

import asyncio
import uuid
from functools import wraps
from typing import Any

import pytest
from annulet.limits import AnnuletStorage, AsyncAnnuletStorage
from upstream import LWW, STRONG, load

IMPORTS = {"tests.utils": load("limits", "utils.py")}


def suite(file: str, name: str) -> type:
    """The tests of an upstream class, without the list of storages that it is marked with."""
    tests = vars(getattr(load("limits", file, IMPORTS), name))
    is_async = file.startswith("aio/")
    members = {
        name: blocking(test) if is_async else test
        for name, test in tests.items()
        if name.startswith("test_")
    }
    assert members
    storage = AsyncAnnuletStorage if is_async else AnnuletStorage
    return type(name, (), {**members, "storage": storage})


def blocking(test: Any) -> Any:
    @wraps(test)
    def run(*arguments: Any, **fixtures: Any) -> None:
        asyncio.run(test(*arguments, **fixtures))

    return run


TestFixedWindow = suite("test_strategy.py", "TestFixedWindow")
TestStorage = suite("test_storage.py", "TestConcreteStorages")
TestAsyncFixedWindow = suite("aio/test_strategy.py", "TestAsyncFixedWindow")
TestAsyncStorage = suite("aio/test_storage.py", "TestConcreteStorages")


@pytest.fixture
def expected_instance(request: pytest.FixtureRequest) -> Any:
    return request.cls.storage


@pytest.fixture(params=[STRONG, LWW], ids=["strong", "lww"])
def uri(request: pytest.FixtureRequest, expected_instance: Any) -> str:
    return request.param.replace("annulet", expected_instance.STORAGE_SCHEME[0])


@pytest.fixture
def args(uri: str) -> dict[str, Any]:
    return {"key_prefix": uuid.uuid4().hex, "approximate": uri.endswith(LWW)}


@pytest.fixture
def fixture() -> None:
    """Upstream uses this to empty its storages. Here each test has a prefix of its own."""
