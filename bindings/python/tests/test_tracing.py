"""OpenTelemetry spans. `adapter_tests` runs these again with the oldest supported version."""

from __future__ import annotations

import asyncio
import gc
import os
import re
import subprocess
import sys
import uuid
from collections.abc import Iterator
from inspect import isawaitable
from pathlib import Path
from typing import Any

import annulet
import pytest
from annulet import tracing
from annulet.cachelib import AnnuletCache as CachelibCache
from annulet.django import AnnuletCache as DjangoCache
from annulet.limits import AnnuletStorage
from django.core.exceptions import ImproperlyConfigured
from opentelemetry import context
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

URL = "annulet:///strong?timeout_ms=30000"
ORIGIN = ("db.namespace", "server.address", "server.port")
PAGE = Path(__file__).parents[3] / "docs" / "tracing.md"

both_apis = pytest.mark.parametrize("api", [annulet, annulet.sync], ids=["async", "blocking"])


@pytest.fixture
def spans() -> Iterator[InMemorySpanExporter]:
    """Also checks the rules for every span. The tests put "secret" into keys and values."""
    exporter, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    # A second call must not double the spans.
    tracing.instrument(provider)
    tracing.instrument(provider)
    with provider.get_tracer("test").start_as_current_span("request") as request:
        yield exporter
        tracing.uninstrument()
        for span in exporter.get_finished_spans():
            assert span.kind == SpanKind.CLIENT and span.parent == request.get_span_context()
            assert "secret" not in span.to_json() and not (span.events or span.status.description)
            assert span.status.is_ok == ("error.type" not in (span.attributes or {}))


def recorded(spans: InMemorySpanExporter, attribute: str) -> list[tuple[str, Any]]:
    return [(one.name, (one.attributes or {}).get(attribute)) for one in spans.get_finished_spans()]


async def result(call: Any) -> Any:
    return await call if isawaitable(call) else call


@both_apis
def test_each_call_has_one_span(api: Any, spans: InMemorySpanExporter) -> None:
    async def main() -> None:
        client = await result(api.connect(URL))
        bucket = client.bucket("strong")
        await result(bucket.put("secret", "secret"))
        await result(bucket.update("secret", lambda old: old + b"!"))
        entries = await result(bucket.multi_get(key for key in ("secret", "secret2")))
        assert entries[0].value == b"secret!"
        await result(bucket.multi_put(entries={"secret": "secret"}))
        lock = await result(bucket.lock("secret-lock", 60))
        assert lock.is_held
        await result(lock.release())
        await result(client.session().bucket("plain").get("secret"))
        await result(client.buckets())
        await result(client.close())

    asyncio.run(main())
    assert recorded(spans, "db.operation.batch.size") == [
        ("put strong", None),
        ("update strong", None),
        ("multi_get strong", 2),
        ("multi_put strong", None),
        ("lock strong", None),
        ("release strong", None),
        ("get plain", None),
        ("buckets", None),
    ]
    origins = {
        tuple((one.attributes or {})[name] for name in ORIGIN) for one in spans.get_finished_spans()
    }
    [(cluster, host, port)] = origins
    assert cluster and f"{host}:{port}" in Path(os.environ["ANNULET_PROFILE"]).read_text()
    assert spans.get_finished_spans()[0].attributes == {
        **dict(zip(ORIGIN, origins.pop(), strict=True)),
        "db.system.name": "annulet",
        "db.operation.name": "put",
        "db.collection.name": "strong",
    }


@both_apis
def test_cached_gets_have_spans_and_watches_have_none(
    api: Any, spans: InMemorySpanExporter
) -> None:
    async def main() -> None:
        client = await result(api.connect(URL))
        bucket = client.bucket("strong").cached(60, 1 << 20)
        for _ in range(2):
            assert await result(bucket.get("secret-absent")) is None
        watch = bucket.watch("secret-absent")
        assert (await anext(watch) if api is annulet else next(watch)).state == "absent"
        await result(client.close())

    asyncio.run(main())
    assert recorded(spans, "error.type") == [("get strong", None)] * 2


@both_apis
def test_a_failure_records_only_its_type(api: Any, spans: InMemorySpanExporter) -> None:
    async def main() -> None:
        client = await result(api.connect(URL))
        bucket = client.bucket("strong")
        with pytest.raises(annulet.Conflict):
            await result(bucket.increment("secret-missing", 1, must_exist=True))
        with pytest.raises(ValueError, match="secret"):
            await result(bucket.update("secret", lambda _: int("secret")))
        await result(bucket.multi_get(["secret", "secret" * 1000], raise_on_error=False))
        await result(client.close())
        with pytest.raises(annulet.Closed):
            await result(client.delete_bucket(name="missing"))

    asyncio.run(main())
    assert recorded(spans, "error.type") == [
        ("increment strong", None),
        ("update strong", "ValueError"),
        ("multi_get strong", "InvalidInput"),
        ("delete_bucket missing", "Closed"),
    ]


@both_apis
@pytest.mark.parametrize("count", [0, 300])
def test_a_scan_has_spans_for_pages(api: Any, count: int, spans: InMemorySpanExporter) -> None:
    async def main() -> None:
        client = await result(api.connect(URL))
        bucket, start = client.bucket("plain"), f"secret{uuid.uuid4()}"
        await result(bucket.multi_put({f"{start}{n}": "" for n in range(count)}))
        spans.clear()
        scan = bucket.scan(prefix=start)
        assert len([key async for key in scan] if api is annulet else list(scan)) == count
        await result(client.close())

    asyncio.run(main())
    pages = recorded(spans, "error.type")
    assert set(pages) == {("scan plain", None)} and len(pages) < 300


def test_a_cancelled_call_has_a_span_only_if_it_started(spans: InMemorySpanExporter) -> None:
    async def main() -> None:
        async with annulet.connect(URL) as client, client.bucket("strong").lock("secret-held", 60):
            bucket: Any = client.bucket("strong")
            with pytest.raises(TypeError):
                bucket.get(1)
            asyncio.create_task(bucket.get("secret")).cancel()
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(bucket.lock("secret-held", 60), 0.01)

    asyncio.run(main())
    # A coroutine that was never awaited would warn here, which fails the test.
    gc.collect()
    assert recorded(spans, "error.type") == [
        ("lock strong", None),
        ("lock strong", "CancelledError"),
        ("release strong", None),
    ]


def test_expected_outcomes_of_adapters_are_not_errors(spans: InMemorySpanExporter) -> None:
    key = str(uuid.uuid4())
    strong, plain = DjangoCache(URL, {}), DjangoCache("annulet:///plain?timeout_ms=29000", {})
    assert strong.add(key, 1) and not strong.add(key, 1)
    assert recorded(spans, "db.response.status_code")[-1] == ("put_if_absent strong", "Conflict")
    # A backend learns its bucket's mode from the first call that needs another.
    unprobed = DjangoCache("annulet:///strong?timeout_ms=28000", {})
    assert unprobed.get_or_set(f"{key}/page", "html") == "html"
    assert ("get_or_compute strong", None) in recorded(spans, "error.type")
    options = {"OPTIONS": {"approximate": True}}
    assert DjangoCache("annulet:///plain?timeout_ms=28000", options).add(key, "html")
    assert ("put_if_absent plain", None) in recorded(spans, "error.type")
    assert not any(kind for _, kind in recorded(spans, "error.type"))
    with pytest.raises(ImproperlyConfigured):
        plain.add(key, 1)
    assert recorded(spans, "error.type")[-1] == ("put_if_absent plain", "InvalidInput")


def test_suppressed_calls_have_no_spans(spans: InMemorySpanExporter) -> None:
    token = context.attach(context.set_value(context._SUPPRESS_INSTRUMENTATION_KEY, True))
    try:
        assert DjangoCache(URL, {}).get_many(["secret-absent", "secret-too"]) == {}
    finally:
        context.detach(token)
    assert not spans.get_finished_spans()


def test_adapters_record_their_client_calls(spans: InMemorySpanExporter) -> None:
    cache = DjangoCache(URL, {})
    cache.set("secret", "secret")
    assert asyncio.run(cache.aget("secret")) == "secret"
    CachelibCache(URL).get_many("secret", "secret2")
    AnnuletStorage(URL).incr("secret", 60)
    operations = [operation for _, operation in recorded(spans, "db.operation.name")]
    assert operations == ["put", "get", "multi_get", "increment"]


def test_nothing_of_tracing_is_loaded_or_left_while_it_is_off() -> None:
    def methods() -> list[dict[str, Any]]:
        names = ("Bucket", "Client", "Lock", "Scan")
        return [dict(vars(getattr(api, name))) for api in (annulet, annulet.sync) for name in names]

    before = methods()
    tracing.instrument()
    during = methods()
    tracing.uninstrument()
    assert methods() == before != during
    script = "import annulet.cachelib, sys; print('opentelemetry' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", script]) == b"False\n"


def test_the_example_of_the_manual_prints_a_span() -> None:
    (example,) = re.findall(r"(?s)```python\n(.*?)```", PAGE.read_text())
    assert b'"name": "get default"' in subprocess.check_output([sys.executable, "-c", example])
