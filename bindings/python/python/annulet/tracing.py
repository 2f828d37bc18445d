"""OpenTelemetry spans for the calls of all clients and adapters in this process.

    annulet.tracing.instrument()

This replaces methods of the client's classes, so the client has no tracing code until then.
A span never holds a key, a value or an error message.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator, Sized
from contextlib import ExitStack, contextmanager
from functools import wraps
from inspect import isfunction
from typing import Any

from opentelemetry import context, trace

from . import Conflict, Error, _async, _calls, sync
from ._store import BlockingBucket, is_probe_result

__all__ = ["instrument", "uninstrument"]

_Method = Callable[..., Any]
# The cluster's name, and the host and port of the first seed.
_Origin = tuple[str, str, int] | None

_CLIENT_CALLS = (
    "bucket_move_status",
    "buckets",
    "cancel_bucket_move",
    "create_bucket",
    "delete_bucket",
    "erase_deleted_buckets",
    "erasure_status",
    "move_bucket",
    "set_bucket",
)
_SCANS = ("scan", "scan_entries")
# These only create a handle.
_UNTRACED = ("cached", "watch")
# For these, `Conflict` is an answer: the condition does not hold, or the lock is taken.
_CONDITIONAL = (
    "delete_if_version",
    "increment",
    "increment_detailed",
    "lock",
    "put_if_absent",
    "put_if_version",
)
_BUCKET_CALLS = tuple(
    name
    for name, member in vars(_calls.BucketCalls).items()
    if isfunction(member) and not name.startswith("_") and name not in _SCANS + _UNTRACED
)

# Restores the replaced methods.
_patches = ExitStack()


def instrument(tracer_provider: trace.TracerProvider | None = None) -> None:
    """Starts tracing, with the global provider by default. A later call replaces the provider."""
    tracer = trace.get_tracer("annulet", tracer_provider=tracer_provider)
    uninstrument()

    def patch(kind: type, names: tuple[str, ...], wrap: Callable[..., _Method]) -> None:
        for name in names:
            method = getattr(kind, name)
            if name in vars(kind):
                _patches.callback(setattr, kind, name, method)
            else:
                _patches.callback(delattr, kind, name)
            setattr(kind, name, wraps(method)(wrap(method, tracer)))

    for api, wrap in ((sync, _blocking), (_async, _awaitable)):
        patch(api.Client, _CLIENT_CALLS, wrap)
        patch(api.Bucket, _BUCKET_CALLS, wrap)
        patch(api.Bucket, _SCANS, _scan)
        patch(api.Lock, ("release",), wrap)
    patch(BlockingBucket, _BUCKET_CALLS, _awaitable)
    patch(BlockingBucket, _SCANS, _scan)
    patch(sync.Scan, ("__next__",), _blocking_page)
    patch(_async.Scan, ("__anext__",), _awaitable_page)


def uninstrument() -> None:
    """Stops tracing. Calls in progress still finish their spans."""
    _patches.close()


def _blocking(method: _Method, tracer: trace.Tracer) -> _Method:
    def traced(self: Any, *arguments: Any, **options: Any) -> Any:
        call = _Call(tracer, method.__name__, self, arguments, options)
        with call.span() as span:
            return call.finish(span, method(self, *arguments, **options))

    return traced


def _awaitable(method: _Method, tracer: trace.Tracer) -> _Method:
    def traced(self: Any, *arguments: Any, **options: Any) -> Any:
        # Called here, so that the arguments are checked and copied at once, as without tracing.
        pending = method(self, *arguments, **options)
        call = _Call(tracer, method.__name__, self, arguments, options)
        if isinstance(pending, _async.Locking):
            pending._opening = _Pending(pending._opening).run(call)
            return pending
        return _Pending(pending).run(call)

    return traced


def _scan(method: _Method, _tracer: trace.Tracer) -> _Method:
    def labelled(self: Any, **options: Any) -> Any:
        scan = method(self, **options)
        scan._native = _Labelled(scan._native, method.__name__, self.name, self._native.origin())
        return scan

    return labelled


def _blocking_page(method: _Method, tracer: trace.Tracer) -> _Method:
    def traced(self: Any) -> Any:
        if not _needs_page(self):
            return method(self)
        with _Call(tracer, self._native.operation, self, (), {}).span():
            return method(self)

    return traced


def _awaitable_page(method: _Method, tracer: trace.Tracer) -> _Method:
    async def traced(self: Any) -> Any:
        if not _needs_page(self):
            return await method(self)
        with _Call(tracer, self._native.operation, self, (), {}).span():
            return await method(self)

    return traced


def _needs_page(scan: Any) -> bool:
    return not (scan._ready or scan._is_over) and isinstance(scan._native, _Labelled)


class _Call:
    """What a span records about one call on a client, bucket, lock or scan."""

    def __init__(
        self,
        tracer: trace.Tracer,
        operation: str,
        target: Any,
        arguments: tuple[Any, ...],
        options: dict[str, Any],
    ) -> None:
        self._tracer = tracer
        self._operation = operation
        self._is_batch = operation.startswith("multi_")
        self._attributes: dict[str, str | int] = {
            "db.system.name": "annulet",
            "db.operation.name": operation,
        }
        if isinstance(target, _calls.BucketCalls):
            bucket: Any = target.name
        elif isinstance(target, _calls.ClientCalls):
            bucket = arguments[0] if arguments else options.get("name")
        else:
            bucket = target._native.bucket if isinstance(target._native, _Labelled) else None
        self._bucket = bucket if isinstance(bucket, str) else None
        if self._bucket:
            self._attributes["db.collection.name"] = self._bucket
        has_origin = isinstance(target, _calls.BucketCalls | _calls.ClientCalls) or self._bucket
        self._origin: _Origin = target._native.origin() if has_origin else None
        if self._origin:
            cluster, host, port = self._origin
            self._attributes |= {"server.address": host, "server.port": port}
            if cluster:
                self._attributes["db.namespace"] = cluster
        if self._is_batch:
            items = arguments[0] if arguments else options.get("keys", options.get("entries"))
            self._attributes |= _batch_size(items)

    @contextmanager
    def span(self) -> Iterator[trace.Span]:
        if context.get_value(context._SUPPRESS_INSTRUMENTATION_KEY):
            yield trace.INVALID_SPAN
            return
        name = f"{self._operation} {self._bucket}" if self._bucket else self._operation
        span = self._tracer.start_span(
            name, kind=trace.SpanKind.CLIENT, attributes=self._attributes
        )
        try:
            yield span
        except (StopIteration, StopAsyncIteration):
            # The end of a scan.
            raise
        except BaseException as error:
            if isinstance(error, Conflict) and self._operation in _CONDITIONAL:
                span.set_attribute("db.response.status_code", "Conflict")
            elif not is_probe_result(error):
                _fail(span, error)
            raise
        finally:
            span.end()

    def finish(self, span: trace.Span, result: Any) -> Any:
        if self._is_batch:
            # The length of an iterator is known only now.
            span.set_attributes(_batch_size(result))
            if error := next((one for one in result if isinstance(one, Error)), None):
                _fail(span, error)
        elif isinstance(result, _calls.LockCalls):
            result._native = _Labelled(result._native, self._operation, self._bucket, self._origin)
        return result


class _Pending:
    """The coroutine of a call whose span starts when it is awaited."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self._coroutine = coroutine

    async def run(self, call: _Call) -> Any:
        with call.span() as span:
            return call.finish(span, await self._coroutine)

    def __del__(self) -> None:
        # Otherwise a task that is cancelled before it starts would warn "never awaited".
        self._coroutine.close()


class _Labelled:
    """A native lock or scan, with the call and the bucket that it came from."""

    def __init__(self, native: Any, operation: str, bucket: str | None, origin: _Origin) -> None:
        self._native = native
        self._origin = origin
        self.operation = operation
        self.bucket = bucket

    def origin(self) -> _Origin:
        return self._origin

    def __getattr__(self, name: str) -> Any:
        return getattr(self._native, name)


def _batch_size(items: object) -> dict[str, int]:
    # The conventions do not count a single operation as a batch.
    size = len(items) if isinstance(items, Sized) else 0
    return {"db.operation.batch.size": size} if size > 1 else {}


def _fail(span: trace.Span, error: BaseException) -> None:
    span.set_attribute("error.type", type(error).__qualname__)
    span.set_status(trace.StatusCode.ERROR)
