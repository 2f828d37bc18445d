"""A decorator that caches the results of a function.

@memoize("annulet:///pages", "user:{number}", ttl=300)
async def load_user(number: int) -> User: ...

await invalidate(load_user, 7)
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import timedelta
from functools import cached_property, wraps
from inspect import Signature, iscoroutinefunction, signature
from typing import Any, TypeVar, cast, get_type_hints, overload

from . import Bucket, Entry, Error, InvalidInput, Written, sync
from ._keys import KeyTemplate, NoKey
from ._lenient import LOG
from ._round_trip import Lossy, encode_checked
from ._store import BlockingBucket, _Connection, finish

__all__ = ["invalidate", "memoize"]

_F = TypeVar("_F", bound=Callable[..., Any])
# How many different reasons are logged for one function.
_REASONS_MAX = 16


def memoize(
    bucket: str | Bucket | sync.Bucket,
    key: str,
    *,
    ttl: float | timedelta | None = None,
    locks: str | None = None,
    wait: float | timedelta | None = None,
) -> Callable[[_F], _F]:
    """Caches a blocking or async function with `Bucket.get_or_compute`, whose options it takes.

    - `bucket`: a handle, or a URL, with which each process connects on first use.
    - `key`: a format string over the function's parameters. Their values are percent-encoded.
      Calls raise `InvalidInput` if the bucket's group separator precedes the first field.

    The result is stored as by `put_json`, and is read as the function's return annotation. If
    it would not come back equal, or a field of the key has a type that cannot identify it, the
    call is not cached, and the log says why.
    """
    options: dict[str, Any] = {"ttl": ttl, "locks": locks, "wait": wait}

    def decorate(function: _F) -> _F:
        cache = _Cache(bucket, key, function, options)

        def blocking(*args: Any, **kwargs: Any) -> Any:
            return finish(cache.call(args, kwargs))

        async def awaitable(*args: Any, **kwargs: Any) -> Any:
            return await cache.call(args, kwargs)

        wrapper = wraps(function)(awaitable if cache.is_async else blocking)
        vars(wrapper)["_annulet_cache"] = cache
        return cast(_F, wrapper)

    return decorate


@overload
def invalidate(
    function: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any, **kwargs: Any
) -> Coroutine[Any, Any, Written]: ...


@overload
def invalidate(function: Callable[..., object], /, *args: Any, **kwargs: Any) -> Written: ...


def invalidate(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Deletes a memoized function's result for these arguments. Await it if that is async.

    Only the arguments that the key names are needed. It deletes the key, or raises.
    """
    cache: _Cache | None = getattr(function, "_annulet_cache", None)
    if cache is None:
        raise TypeError("invalidate takes a function that memoize has decorated")
    bound = [function.__self__] if hasattr(function, "__self__") else []
    key = cache.template.key_to_delete((*bound, *args), kwargs)
    return cache.bucket(Bucket if cache.is_async else sync.Bucket).delete(key)


def _signature_of(function: Callable[..., Any]) -> Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # An annotation can name a class that is defined later, or only for type checkers.
        return signature(function, annotation_format=Format.FORWARDREF)
    return signature(function)


class _Cache:
    """The results of one function. The coroutines of a blocking function never suspend."""

    def __init__(
        self,
        bucket: str | Bucket | sync.Bucket,
        template: str,
        function: Callable[..., Any],
        options: dict[str, Any],
    ) -> None:
        self.is_async = iscoroutinefunction(function)
        self._source: Any = bucket
        if isinstance(bucket, str):
            self._source = _Connection.shared(
                {"circuit_breaker": True, "url": bucket, "lazy": True}
            )
        self._function = function
        self._signature = _signature_of(function)
        self.template = KeyTemplate(template, self._signature)
        self._options = options
        self._logged: set[str] = set()
        # The last result could not be stored, so waiting for the next is probably no use.
        self._was_lossy = False

    def bucket(self, kind: type) -> Any:
        source = self._source
        handle: Any = source.bucket(False) if isinstance(source, _Connection) else source
        return kind(handle._native, handle.name)

    async def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        key = self._key(args, kwargs)
        bucket = self.bucket(Bucket if self.is_async else BlockingBucket)
        # While two releases run, the second attempt can find an entry of the other one again.
        for may_delete in (True, False) if key else ():
            own: list[Any] = []
            entry = await self._fill(bucket, key, lambda: self._function(*args, **kwargs), own)
            if entry is None:
                return own[0]
            try:
                return entry.json(self.model)
            except Exception as error:
                self._log(f"its entry does not match its annotation ({type(error).__name__})")
            if may_delete:
                # A put could undo an invalidation.
                with suppress(Error):
                    await bucket.delete(key)
        result = self._function(*args, **kwargs)
        return await result if self.is_async else result

    def _key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> bytes:
        """Empty if the call cannot be cached."""
        try:
            return self.template.key(args, kwargs)
        except NoKey as error:
            self._log(str(error))
            return b""

    async def _fill(
        self, bucket: Any, key: bytes, call: Callable[[], Any], own: list[Any]
    ) -> Entry | None:
        """Adds a computed result to `own`. Returns `None` if that cannot be stored."""

        def encode(result: Any) -> str:
            own.append(result)
            return encode_checked(result, lambda: self.model)

        def checked_call() -> Any:
            # After a miss the client knows the bucket, unless the cluster is down.
            bucket._native.check_prefix(self.template.shared_start)
            return call()

        async def awaitable() -> str:
            return encode(await checked_call())

        compute = awaitable if self.is_async else lambda: encode(checked_call())
        options = {**self._options, "wait": 0} if self._was_lossy else self._options
        try:
            entry: Entry = await bucket.get_or_compute(key, compute, **options)
        except (Lossy, InvalidInput) as error:
            if not own:
                raise
            self._was_lossy = True
            self._log(str(error) if isinstance(error, Lossy) else error.message)
            return None
        self._was_lossy &= not own
        return entry

    def _log(self, why: str) -> None:
        if why not in self._logged and len(self._logged) < _REASONS_MAX:
            self._logged.add(why)
            name = getattr(self._function, "__qualname__", type(self._function).__name__)
            LOG.warning("a call of %s is not served from the cache: %s", name, why)

    @cached_property
    def model(self) -> Any:
        """Resolved late and alone, because annotations can name types that are not defined yet."""

        def result() -> None: ...

        stand_in = wraps(self._function, assigned=())(result)
        annotation = self._signature.return_annotation
        is_given = annotation is not self._signature.empty
        stand_in.__annotations__ = {"return": annotation if is_given else Any}
        return get_type_hints(stand_in)["return"]
