"""The calls that both clients have, the one for `asyncio` and the one that blocks.

A call here makes an operation of the native module, and a client's `_run` lets it run: by awaiting
it or by blocking. Calls in several steps are generators that yield operations and get their
results; `_drive` runs those.
"""

from __future__ import annotations

from collections import deque
from enum import Enum
from threading import RLock
from types import GenericAlias
from typing import Any

from . import _annulet
from ._codec import encode_json


class Change(Enum):
    """What a function given to `update` may give besides a new value."""

    DELETE = "delete"


DELETE = Change.DELETE


def connect(
    url: Any = None,
    *,
    profile: Any = None,
    seeds: Any = None,
    ca: Any = None,
    cert: Any = None,
    key: Any = None,
    address_map: Any = None,
    lazy: bool = False,
    connect_timeout: Any = None,
    timeout: Any = None,
    level: Any = None,
    zone: Any = None,
    region: Any = None,
    connections_max: Any = None,
    idle_after: Any = None,
    check_one_in: Any = None,
    circuit_breaker: bool = False,
) -> Any:
    """Connects to a cluster.

    Settings come from the arguments, an `annulet://` URL, a profile or `ANNULET_*` environment
    variables. `ca`, `cert` and `key` are each a path or PEM text. `address_map` maps advertised
    addresses to the addresses to dial. With `lazy`, no server is contacted before the first call.
    Otherwise this raises `Unavailable` if no server answers within `connect_timeout`, or in one
    attempt of five seconds without it. `timeout` and `level` are the defaults of later calls.
    With `circuit_breaker`, calls fail at once after their replicas have been down for `timeout`.
    """
    return _annulet.connect(
        url,
        profile,
        None if seeds is None else _many(seeds, "seed"),
        ca,
        cert,
        key,
        None if address_map is None else _pairs(address_map),
        lazy,
        connect_timeout,
        timeout,
        level,
        zone,
        region,
        connections_max,
        idle_after,
        check_one_in,
        circuit_breaker,
    )


class BucketCalls:
    """Keys and values are `str` or bytes-like; durations are seconds or `timedelta`s."""

    __slots__ = ("_name", "_native")

    _run: Any
    _drive: Any
    _scan: Any
    _lock: Any
    _watch: Any

    def __init__(self, native: Any, name: str) -> None:
        self._native = native
        self._name = name

    @property
    def name(self) -> str:
        """The bucket's name."""
        return self._name

    def __repr__(self) -> str:
        return f"<annulet bucket {self._name!r}>"

    def get(self, key, *, level=None, timeout=None, stale=False):
        """The entry under a key; `None` if there is none or it has expired."""
        return self._run(self._native.get(key, level, timeout, stale))

    def get_merged(self, key, resolve, *, level=None, timeout=None):
        """As `get` in a bucket of mode `siblings`; where concurrent values stand unmerged,
        `resolve` is called with the list of them and gives the entry's value."""
        return self._drive(_get_merged(self._native, key, resolve, level, timeout))

    def exists(self, key, *, level=None, timeout=None, stale=False):
        """Whether a key has a value that has not expired. The value is not sent."""
        return self._run(self._native.exists(key, level, timeout, stale))

    def put(self, key, value, *, ttl=None, expires_at=None, context=None, level=None, timeout=None):
        """Stores a value under a key, in place of what was there."""
        return self._run(self._native.put(key, value, ttl, expires_at, context, level, timeout))

    def put_json(
        self, key, value, *, ttl=None, expires_at=None, context=None, level=None, timeout=None
    ):
        """Stores a value as JSON, which `Entry.json` reads."""
        text = encode_json(value)
        return self._run(self._native.put(key, text, ttl, expires_at, context, level, timeout))

    def delete(self, key, *, context=None, level=None, timeout=None):
        """Removes what is under a key. Removing what is not there is no error."""
        return self._run(self._native.delete(key, context, level, timeout))

    def remove(self, key, *, level=None, timeout=None):
        """Deletes a key, and returns whether it had a value. Only in a strong bucket is the answer
        exact; elsewhere it comes from a read before the delete."""
        return self._run(self._native.remove(key, level, timeout))

    def delete_prefix(self, prefix, *, level=None, timeout=None):
        """Deletes every key that starts with a non-empty prefix, and returns how many it found.
        It is not atomic: keys written meanwhile may survive. The timeout is for each page."""
        return self._run(self._native.delete_prefix(prefix, level, timeout))

    def clear(self, *, level=None, timeout=None):
        """As `delete_prefix`, for every key of the bucket."""
        return self._run(self._native.clear(level, timeout))

    def increment(self, key, by, *, ttl=None, expires_at=None, must_exist=False, timeout=None):
        """Adds to a counter in a strong bucket, atomically, and returns the new value. A counter is
        a 64-bit integer in decimal text. A missing key counts as 0, or raises `Conflict` with
        `must_exist`. `ttl` and `expires_at` apply only to a new key."""
        return self._run(self._native.increment(key, by, ttl, expires_at, must_exist, timeout))

    def increment_detailed(
        self, key, by, *, ttl=None, expires_at=None, must_exist=False, timeout=None
    ):
        """As `increment`, but returns a `Count`, which also has the counter's expiry time."""
        return self._run(
            self._native.increment_detailed(key, by, ttl, expires_at, must_exist, timeout)
        )

    def lock(self, name, ttl, *, timeout=None):
        """Acquires the lock `name` in a strong bucket; use it as a context manager. It is renewed
        until it is released, and is free `ttl` after its holder dies. Raises `Conflict` if another
        holder still has it after `timeout`; 0 makes one attempt."""
        return self._lock(self._native.lock(name, ttl, timeout))

    def touch(self, key, *, ttl=None, expires_at=None, level=None, timeout=None):
        """Gives a value a new time to live without sending it; `None` if there is no value.
        Without a time it is that of the bucket, and `InvalidInput` if the bucket has none."""
        return self._run(self._native.touch(key, ttl, expires_at, level, timeout))

    def put_if_version(self, key, value, version, *, ttl=None, expires_at=None, timeout=None):
        """Stores a value in place of one of this version, in a strong bucket."""
        return self._run(self._native.put_if_version(key, value, version, ttl, expires_at, timeout))

    def put_if_absent(self, key, value, *, ttl=None, expires_at=None, timeout=None):
        """Stores a value under a key that has none, in a strong bucket."""
        return self._run(self._native.put_if_absent(key, value, ttl, expires_at, timeout))

    def delete_if_version(self, key, version, *, timeout=None):
        """Removes a value of this version, in a strong bucket."""
        return self._run(self._native.delete_if_version(key, version, timeout))

    def update(self, key, change, *, ttl=None, expires_at=None, timeout=None):
        """Changes a value by a function of it, in a strong bucket: `change` is called anew with
        the newest value, or `None` if there is none, until nobody else changed it meanwhile. It
        gives the new value, or `DELETE` for none. The timeout is for all tries together."""
        return self._drive(_update(self._native, key, change, ttl, expires_at, timeout))

    def resolve(self, key, op_id):
        """What became of a write of unknown outcome in a strong bucket: `applied` and its version,
        `not_applied`, which it never will be then, or `forgotten`, which nobody can tell."""
        return self._run(self._native.resolve(key, op_id))

    def multi_get(self, keys, *, level=None, timeout=None, stale=False):
        """Gets many keys: a list with an entry, `None` or an `Error` for each, in order."""
        return self._run(self._native.multi_get(_many(keys), level, timeout, stale))

    def multi_put(self, entries, *, ttl=None, expires_at=None, level=None, timeout=None):
        """Puts many values, a mapping or pairs: a list with what was written or an `Error` for
        each, in order."""
        return self._run(self._native.multi_put(_pairs(entries), ttl, expires_at, level, timeout))

    def multi_delete(self, keys, *, level=None, timeout=None):
        """Deletes many keys: a list with what was written or an `Error` for each, in order."""
        return self._run(self._native.multi_delete(_many(keys), level, timeout))

    def scan(self, *, prefix=None, page_entries=None, cursor=None, level=None, timeout=None):
        """Iterates over the bucket's keys, or over those that start with `prefix`."""
        native = self._native.scan(True, prefix, page_entries, cursor, level, timeout)
        return self._scan(native, cursor, _key)

    def scan_entries(
        self, *, prefix=None, page_entries=None, cursor=None, level=None, timeout=None
    ):
        """As `scan`, but with the values."""
        native = self._native.scan(False, prefix, page_entries, cursor, level, timeout)
        return self._scan(native, cursor, _whole)

    def cached(self, max_stale: Any, max_bytes: int) -> Any:
        """A handle of this bucket with a new near cache of at most `max_bytes`. Its `get` and
        `multi_get` may return the result of a read that started up to `max_stale` ago, but always
        reflect this client's own writes. Create the handle once and keep it."""
        return type(self)(self._native.cached(max_stale, max_bytes), self._name)

    def watch(self, key: Any) -> Any:
        """Iterates over the current state of a key and then later ones, as `WatchEvent`s. It may
        skip states, but never returns to an older one."""
        return self._watch(self._native.watch(key))


class LockCalls:
    """A held lock. It is released in the background if it is garbage collected."""

    __slots__ = ("_native",)

    _run: Any

    def __init__(self, native: Any) -> None:
        self._native = native

    @property
    def token(self):
        """The fencing token. Every later holder of this lock gets a higher one."""
        return self._native.token()

    @property
    def is_held(self):
        """Whether the lock is neither released nor known to be lost. It contacts no server."""
        return self._native.is_held()

    def release(self):
        """Frees the lock. Raises `Conflict` if it was lost. After a failure in an outage, the
        client keeps trying, and another call succeeds once the lock has been released."""
        return self._run(self._native.release())


class SessionCalls:
    """Somebody who is never shown anything older than what they have written or seen."""

    __slots__ = ("_native",)

    _run: Any
    _bucket: Any

    def __init__(self, native: Any) -> None:
        self._native = native

    def bucket(self, name):
        """A bucket in which this session reads and writes."""
        return self._bucket(self._native.bucket(name), name)

    def to_bytes(self):
        """What another process needs to go on, at most 64 KiB."""
        return self._run(self._native.to_bytes())


class ClientCalls:
    """A client of one cluster: connect once in a program and keep it."""

    __slots__ = ("_native",)

    _run: Any
    _bucket: Any
    _session: Any

    def __init__(self, native: Any) -> None:
        self._native = native

    def bucket(self, name):
        """A bucket. Asks no server: one that does not exist is found out by the first call."""
        return self._bucket(self._native.bucket(name), name)

    def default_bucket(self):
        """The name of the bucket that the URL or the profile names, or else `default`."""
        return self._native.default_bucket()

    def session(self):
        """A new session."""
        return self._session(self._native.session())

    def session_from(self, token):
        """A session that goes on from what `to_bytes` of another one gave."""
        return self._session(self._native.session_from(token))

    def create_bucket(
        self,
        name,
        *,
        mode=None,
        replicas=None,
        durability=None,
        read_level=None,
        write_level=None,
        ttl=None,
        merge=None,
        grace=None,
        max_bytes=None,
        evict=None,
        cache=None,
        regions=None,
    ):
        """Creates a bucket. Needs the role `admin`. `max_bytes` is a quota, unless `evict` makes
        the bucket evict values at that size. `cache` is a size in bytes: it sets both, and the
        other defaults that suit a cache. With `regions`, the bucket is stored only there."""
        policy = (mode, replicas, durability, read_level, write_level, ttl, merge, grace)
        homes = None if regions is None else _many(regions, "region")
        return self._run(self._native.create_bucket(name, *policy, max_bytes, evict, cache, homes))

    def set_bucket(
        self,
        name,
        *,
        read_level=None,
        write_level=None,
        ttl=None,
        grace=None,
        max_bytes=None,
        evict=None,
        regions=None,
    ):
        """Changes a bucket's policy. Needs the role `admin`. `max_bytes=math.inf` removes the size
        limit, and `evict=False` turns it into a quota. `regions=["current"]` keeps the bucket out
        of regions that are added later."""
        changes = (read_level, write_level, ttl, grace, max_bytes, evict)
        homes = None if regions is None else _many(regions, "region")
        return self._run(self._native.set_bucket(name, *changes, homes))

    def delete_bucket(self, name):
        """Deletes a bucket with all that is in it, for good. Needs the role `admin`."""
        return self._run(self._native.delete_bucket(name))

    def buckets(self):
        """The buckets of the cluster."""
        return self._run(self._native.buckets())

    def statistics(self):
        """What this client has done so far, by names."""
        return self._native.statistics()

    def close(self):
        """Ends the client: later calls raise `Closed`, calls under way go on to their end. What an
        `update` or a multi-call of many keys has not begun by then fails as well."""
        return self._run(self._native.close())


class ScanCalls:
    """A scan. It is no snapshot: a key that is there throughout comes exactly once, one that is
    written or deleted meanwhile may come or not."""

    __slots__ = ("_after", "_is_over", "_native", "_ready", "_seen", "_show", "_taking")

    __class_getitem__: Any = classmethod(GenericAlias)

    def __init__(self, native: Any, cursor: str | None, show: Any) -> None:
        self._native = native
        self._show = show
        # Entries of pages that are here, each with where its page began.
        self._ready: deque[tuple[str | None, Any]] = deque()
        self._after = cursor
        self._seen = 0
        self._is_over = False
        # A signal's handler may go on with the scan that it interrupted.
        self._taking = RLock()

    @property
    def cursor(self):
        """Where a later scan of this bucket goes on; what this one has not given of its present
        page comes again there. `None`: at the beginning, or everything was given: see `is_over`."""
        try:
            return self._ready[0][0]
        except IndexError:
            # Nothing is here, or another thread has just taken the last of it.
            return self._after

    @property
    def is_over(self):
        """Whether everything was given."""
        return self._is_over and not self._ready

    def _next(self):
        return self._show(self._ready.popleft()[1])

    def _take(self, number: int, entries: Any, cursor: str | None) -> None:
        """Takes a page, unless another caller who asked for it has taken it before."""
        with self._taking:
            if number != self._seen + 1:
                return
            self._seen = number
            if entries is None:
                self._is_over = True
                return
            self._ready.extend((self._after, entry) for entry in entries)
            self._after = cursor
            self._is_over = cursor is None


class ScanIterator:
    """Goes through a scan, for a loop. Python says of a loop that was left only that it drops this:
    what was fetched ahead goes with it, since the scan itself may be kept for long."""

    __slots__ = ("_scan",)

    def __init__(self, scan: Any) -> None:
        self._scan = scan

    def __del__(self) -> None:
        self._scan._native.leave()


def _many(keys, noun="key"):
    """A list of keys, which a single key is not, although Python can go through it."""
    if isinstance(keys, (str, bytes, bytearray, memoryview)):
        kind = type(keys).__name__
        raise TypeError(f"{noun}s must be a list of {noun}s, not {kind}: use [{noun}]")
    return list(keys)


def _pairs(given):
    """A list of pairs, from a mapping or from any iterable of pairs."""
    return list(map(tuple, given.items() if hasattr(given, "items") else given))


def _key(entry):
    return entry.key


def _whole(entry):
    return entry


def _get_merged(native, key, resolve, level, timeout):
    merging = yield native.begin_merge(key, level, timeout)
    values = merging.unmerged()
    merged = None
    if values is not None:
        merged = yield resolve(values)
    return merging.finish(merged)


def _update(native, key, change, ttl, expires_at, timeout):
    update = yield native.begin_update(key, ttl, expires_at, timeout)
    while True:
        entry = yield update.value()
        value = yield change(None if entry is None else entry.value)
        if value is None:
            raise TypeError("the update function returned None: return a value or annulet.DELETE")
        is_done, written = yield update.commit(None if value is DELETE else value)
        if is_done:
            return written
