"""cachelib's test mixins."""

from __future__ import annotations

import uuid
from functools import partial

import pytest
from annulet.cachelib import AnnuletCache
from upstream import LWW, STRONG, load

IMPORTS = {"conftest": load("cachelib", "conftest.py")}


class TestCache(
    load("cachelib", "common.py", IMPORTS).CommonTests,
    load("cachelib", "clear.py", IMPORTS).ClearTests,
    load("cachelib", "has.py", IMPORTS).HasTests,
    load("cachelib", "serializer.py", IMPORTS).SerializerTests,
    load("cachelib", "delete_many_with_prefix.py", IMPORTS).DeleteManyWithPrefixTests,
):
    @pytest.fixture(autouse=True, params=[STRONG, LWW], ids=["strong", "lww"])
    def factory(self, request: pytest.FixtureRequest) -> None:
        self.cache_factory = partial(
            AnnuletCache,
            request.param,
            key_prefix=uuid.uuid4().hex,
            approximate=request.param == LWW,
        )
