"""A decorator that caches the results of a function.

@memoize("annulet:///pages", "user:{number}", ttl=300)
async def load_user(number: int) -> User: ...

await invalidate(load_user, 7)
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta
from functools import cached_property, wraps
from inspect import iscoroutinefunction, signature
from string import Formatter
from typing import Any, ParamSpec, TypeVar, cast, get_type_hints
from urllib.parse import quote

from . import Bucket, sync
from ._codec import encode_json
from ._store import _Connection

__all__ = ["invalidate", "memoize"]

_F = TypeVar("_F", bound=Callable[..., Any])
_P = ParamSpec("_P")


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

    The result is stored as by `put_json`, and is read as the function's return annotation.
    """
    options: dict[str, Any] = {"ttl": ttl, "locks": locks, "wait": wait}

    def decorate(function: _F) -> _F:
        cache = _Cache(bucket, key, function)

        def blocking(*args: Any, **kwargs: Any) -> Any:
            def compute() -> str:
                return encode_json(function(*args, **kwargs))

            entry = cache.bucket().get_or_compute(cache.key(args, kwargs), compute, **options)
            return entry.json(cache.model)

        async def awaitable(*args: Any, **kwargs: Any) -> Any:
            async def compute() -> str:
                return encode_json(await function(*args, **kwargs))

            entry = await cache.bucket().get_or_compute(cache.key(args, kwargs), compute, **options)
            return entry.json(cache.model)

        wrapper = wraps(function)(awaitable if cache.is_async else blocking)
        vars(wrapper)["_annulet_cache"] = cache
        return cast(_F, wrapper)

    return decorate


def invalidate(function: Callable[_P, Any], /, *args: _P.args, **kwargs: _P.kwargs) -> Any:
    """Deletes a memoized function's result for these arguments. Await it if that is async."""
    cache: _Cache | None = getattr(function, "_annulet_cache", None)
    if cache is None:
        raise TypeError("invalidate takes a function that memoize has decorated")
    bound = [function.__self__] if hasattr(function, "__self__") else []
    return cache.bucket().delete(cache.key((*bound, *args), kwargs))


class _KeyFormatter(Formatter):
    """Escapes arguments, so that a `:` in one cannot make the key of another call."""

    def format_field(self, value: Any, format_spec: str) -> str:
        return quote(format(value, format_spec), safe="", errors="surrogatepass")


class _Cache:
    """Where the results of one function are stored."""

    def __init__(
        self, bucket: str | Bucket | sync.Bucket, template: str, function: Callable[..., Any]
    ) -> None:
        self.is_async = iscoroutinefunction(function)
        self._source: Any = bucket
        if isinstance(bucket, str):
            self._source = _Connection.shared(
                {"circuit_breaker": True, "url": bucket, "lazy": True}
            )
        self._template = template
        self._function = function
        self._signature = signature(function)
        for _, field, _, _ in Formatter().parse(template):
            if field is not None and re.split(r"[.\[]", field)[0] not in self._signature.parameters:
                raise ValueError(f"the key names {{{field}}}, which is not a parameter")

    def bucket(self) -> Any:
        source = self._source
        handle: Any = source.bucket(False) if isinstance(source, _Connection) else source
        return (Bucket if self.is_async else sync.Bucket)(handle._native, handle.name)

    def key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return _KeyFormatter().vformat(self._template, (), bound.arguments)

    @cached_property
    def model(self) -> Any:
        """Resolved late and alone, because annotations can name types that are not defined yet."""

        def result() -> None: ...

        stand_in = wraps(self._function, assigned=())(result)
        annotation = self._signature.return_annotation
        is_given = annotation is not self._signature.empty
        stand_in.__annotations__ = {"return": annotation if is_given else Any}
        return get_type_hints(stand_in)["return"]
