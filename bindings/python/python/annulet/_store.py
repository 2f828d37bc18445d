"""The cache operations that the framework adapters share.

Each operation is written once, as a coroutine. Those of a blocking `Store` never suspend, so
`finish` runs them without an event loop.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, NamedTuple, TypeVar, cast
from urllib.parse import quote

from . import Bucket, Conflict, Entry, InvalidInput, Written, _annulet, _calls, sync
from ._blocking import wait

_T = TypeVar("_T")

# The shortest TTL that the client accepts, in seconds.
_TTL_MIN = 0.001
# The end of the expiry times that the client accepts. A TTL can reach beyond it.
_YEAR_10000 = 253_402_300_800
# The longest key that the client accepts.
_KEY_BYTES_MAX = 4096
# How much of a longer key stays readable, after the prefix.
_KEY_BYTES_KEPT = 256
# How many keys a selective `clear` deletes in one call.
_CLEAR_BATCH = 1000
_WRONG_MODE = "wrong_mode"
# Parts of the client's messages. The conformance cases and the adapter tests depend on them.
_NOT_INTEGER = "not a 64-bit integer"
_OVERFLOW = "overflow"


# True during a call that may also find out that the bucket is not strong.
_is_probing = ContextVar("annulet_is_probing", default=False)


def is_probe_result(error: BaseException) -> bool:
    """Whether an error only tells a store to fall back to an approximate operation."""
    return _is_probing.get() and isinstance(error, InvalidInput) and error.reason == _WRONG_MODE


async def _probe(call: Awaitable[_T], *, has_fallback: bool) -> _T:
    token = _is_probing.set(has_fallback)
    try:
        return await call
    finally:
        _is_probing.reset(token)


def finish(operation: Coroutine[Any, Any, _T]) -> _T:
    """Runs an operation of a blocking `Store`."""
    try:
        operation.send(None)
    except StopIteration as done:
        result: _T = done.value
        return result
    raise RuntimeError("an operation of a blocking store was suspended")


def stored_key(prefix: bytes, key: str) -> bytes:
    """A key that the client accepts. One that would be too long, or empty, ends in its hash."""
    # A visitor can send a lone surrogate, for example in JSON.
    encoded = key.encode("utf-8", "surrogatepass")
    if not 0 < len(prefix) + len(encoded) <= _KEY_BYTES_MAX:
        digest = sha256(encoded).hexdigest().encode()
        # UTF-8 has no byte 0xff, so no short key can equal a hashed one.
        encoded = encoded[:_KEY_BYTES_KEPT] + b"\xff" + digest
    return prefix + encoded


class _Missing(Exception):
    """Ends an update without a write."""


@dataclass(frozen=True)
class Framework:
    """What a `Store` needs to know about the framework that it serves."""

    # The start of every key.
    name: str
    # Raised if the bucket's mode is unsuitable. It must not be a `ValueError`, which callers of
    # Django's `incr` take for a missing key.
    misconfigured: type[Exception]
    # How a user of the framework accepts approximate results.
    opt_in: str


class NearCache(NamedTuple):
    """The arguments of `Bucket.cached`."""

    max_stale: float
    max_bytes: int

    @staticmethod
    def parse(option: object) -> NearCache | None:
        match option:
            case None:
                return None
            case {"max_stale": int() | float() as age, "max_bytes": int(size), **rest} if not rest:
                return NearCache(age, size)
        raise TypeError('near_cache must be None or {"max_stale": SECONDS, "max_bytes": BYTES}')


class Store:
    """The keys of one framework and prefix in a bucket.

    A TTL is in seconds. `math.inf` never expires, and zero or less has expired already.
    Only a read that is given `near` uses a near cache.
    """

    def __init__(
        self,
        framework: Framework,
        url: str | None,
        prefix: str,
        options: Mapping[str, Any],
        *,
        blocking: bool,
    ) -> None:
        settings = {"circuit_breaker": True, **options, "url": url or None, "lazy": True}
        self._is_approximate = settings.pop("approximate", False)
        if not isinstance(self._is_approximate, bool):
            raise TypeError("approximate must be True or False")
        self._framework = framework
        self._blocking = blocking
        self._connection = _Connection.shared(settings)
        # Quoted, so that no prefix is the start of another.
        self._prefix = f"{framework.name}/{quote(prefix, safe='')}/".encode()
        # What all stored keys start with, including the framework's own part.
        self._shared_start = self._prefix.decode()

    async def get(self, key: str, near: NearCache | None = None) -> Entry | None:
        return await self._bucket(near).get(self._key(key))

    async def fill(self, key: str, compute: Callable[[], Any], ttl: float) -> Entry | None:
        """Calls `get_or_compute`, or returns `None` if the bucket or the TTL does not allow it."""
        if ttl <= 0 or self._connection.is_strong:
            return None
        try:
            call = self._bucket().get_or_compute(self._key(key), compute, ttl=max(ttl, _TTL_MIN))
            entry = await _probe(call, has_fallback=True)
        except InvalidInput as error:
            if error.reason != _WRONG_MODE:
                raise
            return None
        # If it was not stored, this finds the value that won, or reports the outage.
        return entry if entry.version else await self.get(key) or entry

    async def exists(self, key: str) -> bool:
        return await self._bucket().exists(self._key(key))

    async def set(self, key: str, value: bytes, ttl: float) -> bool:
        """Returns `True`, or `False` if a subclass has ignored an error."""
        await self._put(key, value, ttl)
        return True

    async def replace(
        self,
        key: str,
        change: Callable[[bytes], bytes | None],
        ttl: float,
        seen: tuple[str, bytes] | None,
    ) -> str | None:
        """Changes a session, and returns its version, or `None` if it does not exist.

        `change` returns `None` to treat the session as missing. `seen` is the version and value
        that the caller has last seen. While they are current, no read is needed.
        """

        def change_existing(old: bytes | None) -> bytes:
            if old is None or (new := change(old)) is None:
                raise _Missing
            return new

        if ttl <= 0:
            return "" if await self.remove(key) else None
        bucket, stored_key, ttl = self._bucket(), self._key(key), max(ttl, _TTL_MIN)
        with suppress(_Missing):
            if seen and seen[0] and self._connection.is_strong:
                value = change_existing(seen[1])
                # The update below repeats any error that has another cause than the version.
                with suppress(Conflict, InvalidInput):
                    put = bucket.put_if_version(stored_key, value, seen[0], ttl=ttl)
                    return (await put).version
            if self._is_exact():
                try:
                    update = bucket.update(stored_key, change_existing, ttl=ttl)
                    written = await _probe(update, has_fallback=self._is_approximate)
                    self._connection.is_strong = True
                    return None if written is None else written.version
                except InvalidInput as error:
                    self._approximate_or_raise("saving a session", error)
            entry = await self.get(key)
            await self._put(key, change_existing(entry and entry.value), ttl)
            return ""
        return None

    async def touch(self, key: str, ttl: float) -> bool:
        if ttl <= 0:
            return await self.remove(key)
        return await self._bucket().touch(self._key(key), ttl=max(ttl, _TTL_MIN)) is not None

    async def remove(self, key: str) -> bool:
        """Returns whether the key had a value, which only a strong bucket knows exactly."""
        bucket, stored_key = self._bucket(), self._key(key)
        if self._connection.is_strong is not False:
            try:
                return await _probe(bucket.remove(stored_key), has_fallback=True)
            except InvalidInput as error:
                if error.reason != _WRONG_MODE:
                    raise
                self._connection.is_strong = False
        existed = await bucket.exists(stored_key)
        await bucket.delete(stored_key)
        return existed

    async def get_many(
        self, keys: Iterable[str], near: NearCache | None = None
    ) -> list[Entry | None]:
        return await self._each(self._bucket(near).multi_get, [self._key(key) for key in keys])

    async def set_many(self, values: Mapping[str, bytes], ttl: float) -> dict[str, bool]:
        """Returns the result of `set` for each key."""
        if ttl <= 0:
            return await self.delete_many(list(values))
        entries = [(self._key(key), value) for key, value in values.items()]
        results = await self._each(self._bucket().multi_put, entries, ttl=max(ttl, _TTL_MIN))
        for written in filter(None, results):
            self._refuse_siblings(written)
        return dict(zip(values, map(bool, results), strict=True))

    async def delete_many(self, keys: list[str]) -> dict[str, bool]:
        """Returns whether the delete succeeded, for each key."""
        results = await self._each(self._bucket().multi_delete, [self._key(key) for key in keys])
        return dict(zip(keys, map(bool, results), strict=True))

    async def clear(self, keep: str | None = None) -> int | None:
        """Deletes all keys except those that contain `keep`, and returns how many."""
        if keep is None:
            return await self._bucket().delete_prefix(self._prefix, across_groups=True)
        marker, batch, deleted = keep.encode(), [], 0
        async for key in self._bucket().scan(prefix=self._prefix):
            if marker not in key:
                batch.append(key)
            if len(batch) == _CLEAR_BATCH:
                deleted += len(await self._bucket().multi_delete(batch))
                batch = []
        return deleted + len(await self._bucket().multi_delete(batch))

    def approximate(self) -> Store:
        """This store with the option `approximate`."""
        store = copy(self)
        store._is_approximate = True
        return store

    def with_key_start(self, text: str) -> Store:
        """This store, for a caller whose keys all start with `text`."""
        store = copy(self)
        store._shared_start += text
        return store

    def may_share_keys(self, other: Store) -> bool:
        """Compares prefixes and bucket names, because two URLs can name one cluster."""
        return self._prefix == other._prefix and self._bucket().name == other._bucket().name

    async def add(self, key: str, value: bytes, ttl: float) -> bool:
        """Stores a value unless the key has one, and returns whether it did."""
        return await self.insert(key, value, ttl, "adding a key") is not None

    async def insert(self, key: str, value: bytes, ttl: float, action: str) -> str | None:
        """Like `add`, but returns a version for `replace`, or `None` if the key has a value."""
        if ttl > 0 and self._is_exact():
            try:
                ttl = max(ttl, _TTL_MIN)
                put = self._bucket().put_if_absent(self._key(key), value, ttl=ttl)
                written = await _probe(put, has_fallback=self._is_approximate)
                self._connection.is_strong = True
                return written.version
            except Conflict:
                return None
            except InvalidInput as error:
                self._approximate_or_raise(action, error)
        if await self._bucket().exists(self._key(key)):
            return None
        if ttl > 0:
            await self._put(key, value, ttl)
        return ""

    async def increment(self, key: str, by: int, ttl: float | None) -> int:
        """Adds to a counter. `ttl` is for a new counter; `None` raises `KeyError` instead."""
        # Not a `ValueError`, which callers of Django's `incr` take for a missing key.
        if not isinstance(by, int):
            raise TypeError(f"cannot increment {key!r} by {by!r}: pass an integer")
        by = _in_range(int(by), key)
        ttl = None if ttl is None else max(ttl, _TTL_MIN)
        if self._is_exact():
            try:
                call = self._bucket().increment(self._key(key), by, ttl=ttl, must_exist=ttl is None)
                return await _probe(call, has_fallback=self._is_approximate)
            except Conflict:
                raise KeyError(key) from None
            except InvalidInput as error:
                if _NOT_INTEGER in error.message:
                    raise _not_integer(key) from error
                if _OVERFLOW in error.message and error.reason != _WRONG_MODE:
                    raise OverflowError(error.message) from error
                self._approximate_or_raise("incrementing a counter", error)
        return await self._increment_approximately(key, by, ttl)

    async def _increment_approximately(self, key: str, by: int, ttl: float | None) -> int:
        entry = await self._bucket().get(self._key(key))
        if entry is None:
            if ttl is None:
                raise KeyError(key)
            await self._put(key, b"%d" % by, ttl)
            return by
        try:
            count = _in_range(int(entry.value) + by, key)
        except ValueError:
            raise _not_integer(key) from None
        at = entry.expires_at
        expires = at is not None and at < _YEAR_10000
        expiry: dict[str, Any] = {"expires_at": at} if expires else {"ttl": math.inf}
        put = self._bucket().put(self._key(key), b"%d" % count, **expiry)
        self._refuse_siblings(await put)
        return count

    async def _put(self, key: str, value: bytes, ttl: float) -> None:
        if ttl <= 0:
            await self._bucket().delete(self._key(key))
        else:
            ttl = max(ttl, _TTL_MIN)
            self._refuse_siblings(await self._bucket().put(self._key(key), value, ttl=ttl))

    async def _each(self, call: Callable[..., Any], items: list[Any], **options: Any) -> list[Any]:
        """Makes a multi-key call."""
        results: list[Any] = await call(items, raise_on_error=True, **options)
        return results

    def _key(self, key: str) -> bytes:
        return stored_key(self._prefix, key)

    def _bucket(self, near: NearCache | None = None) -> Bucket:
        bucket = self._connection.bucket(self._blocking, near)
        if self._shared_start in self._connection.checked_starts:
            return bucket
        return cast(Bucket, _UncheckedBucket(bucket, self._check_groups))

    async def _check_groups(self) -> None:
        bucket: Any = self._connection.bucket(self._blocking)
        await bucket._run(bucket._native.find())
        try:
            bucket._native.check_prefix(self._shared_start)
        except InvalidInput as error:
            raise self._framework.misconfigured(f"Annulet {error.message}") from error
        self._connection.checked_starts.add(self._shared_start)

    def _is_exact(self) -> bool:
        return not (self._is_approximate and self._connection.is_strong is False)

    def _approximate_or_raise(self, action: str, error: InvalidInput) -> None:
        if error.reason != _WRONG_MODE:
            raise error
        if not self._is_approximate:
            raise self._framework.misconfigured(
                f"{action} cannot be exact in Annulet bucket `{self._bucket().name}`, because its "
                "mode is not strong: run `annulet bucket create NAME --mode strong` and put NAME "
                "in the URL, or accept lost updates under concurrency with "
                f"{self._framework.opt_in}"
            ) from error
        self._connection.is_strong = False

    def _refuse_siblings(self, written: Written) -> None:
        if written.siblings > 1:
            raise self._framework.misconfigured(
                f"Annulet bucket `{self._bucket().name}` has mode siblings, where a write does not "
                "replace the old value: use a bucket of mode strong or lww"
            )


class _UncheckedBucket:
    """Runs a check before each call, because a lazy client learns of its bucket only then."""

    def __init__(self, bucket: Bucket, check: Callable[[], Awaitable[None]]) -> None:
        self._bucket = bucket
        self._check = check

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._bucket, name)
        # `get_or_compute` must work in an outage, and always follows a `get`.
        if name in ("name", "scan", "get_or_compute"):
            return member

        async def checked(*arguments: Any, **options: Any) -> Any:
            await self._check()
            return await member(*arguments, **options)

        return checked


class _Connection:
    """One client per process for all stores with the same settings.

    Django creates a backend for every thread and every async request, and Gunicorn and Celery
    fork after the application is loaded.
    """

    def __init__(self, settings: dict[str, Any]) -> None:
        # This does not connect, but it raises for a misspelled option or a wrong type.
        _calls.connect(**settings)
        # `None` until a call has shown the bucket's mode.
        self.is_strong: bool | None = None
        # The key prefixes that do not contain the bucket's group separator.
        self.checked_starts: set[str] = set()
        self._settings = settings
        # By process. Threads that connect at once must end up with one client, because a near
        # cache sees only the writes of its own.
        self._buckets: dict[int, dict[NearCache | None, tuple[Bucket, Bucket]]] = {}

    @staticmethod
    def shared(settings: dict[str, Any]) -> _Connection:
        identity = repr(sorted(settings.items()))
        known = _CONNECTIONS.get(identity)
        return known or _CONNECTIONS.setdefault(identity, _Connection(settings))

    def bucket(self, blocking: bool, near: NearCache | None = None) -> Bucket:
        process = _annulet.process()
        if process not in self._buckets:
            # A lazy connect only reads local files. It does not yield to other tasks or greenlets,
            # so that a burst of first requests makes one client.
            client = _calls.connect(**self._settings).wait()
            name = client.default_bucket()
            plain = _with_blocking(Bucket(client.bucket(name), name))
            self._buckets.setdefault(process, {None: plain})
        buckets = self._buckets[process]
        if near is not None and near not in buckets:
            buckets.setdefault(near, _with_blocking(buckets[None][False].cached(*near)))
        return buckets[near][blocking]

    def __reduce__(self) -> tuple[object, ...]:
        return _Connection.shared, (self._settings,)


_CONNECTIONS: dict[str, _Connection] = {}


class _BlockingScan(sync.Scan[Any]):
    """A scan for `async for` that blocks instead of suspending."""

    __slots__ = ()

    def __aiter__(self) -> _BlockingScan:
        return self

    async def __anext__(self) -> Any:
        try:
            return next(self)
        except StopIteration:
            raise StopAsyncIteration from None


class BlockingBucket(_calls.BucketCalls):
    """A bucket whose calls are coroutines that block instead of suspending."""

    __slots__ = ()

    _scan = _BlockingScan

    @staticmethod
    async def _run(operation: Any) -> Any:
        return wait(operation)

    @staticmethod
    async def _drive(steps: Any) -> Any:
        return cast(Any, sync.Bucket)._drive(steps)


def _with_blocking(bucket: Bucket) -> tuple[Bucket, Bucket]:
    return bucket, cast(Bucket, BlockingBucket(cast(Any, bucket)._native, bucket.name))


def _in_range(number: int, key: str) -> int:
    if not -(2**63) <= number < 2**63:
        raise OverflowError(f"cannot increment {key!r}: a counter and its step have 64 bits")
    return number


def _not_integer(key: str) -> TypeError:
    return TypeError(f"cannot increment {key!r}: its value is not a 64-bit integer")
