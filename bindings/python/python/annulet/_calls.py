"""The methods that the `asyncio` client and the blocking client share.

Each method creates an operation of the native module, which the client's `_run` awaits or blocks
on. A call with several steps is a generator that yields operations, and `_drive` runs it.

After changing a public docstring, run tools/sync_stub.py --write to copy it into the stubs.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from enum import Enum
from typing import Any

from . import _annulet, _fill
from ._codec import encode_json
from ._errors import Error


class Change(Enum):
    """A result of the function passed to `update`, other than a new value."""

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
    failover: bool = False,
) -> Any:
    """Connects to a cluster. Connect once per process and share the client.

    Settings come from the arguments, an `annulet://` URL, a profile or `ANNULET_*` environment
    variables.

    - `seeds`: the addresses of some nodes, each `host:port`.
    - `ca`, `cert`, `key`: the credentials, each a path or PEM text.
    - `address_map`: maps advertised addresses to the addresses to dial.
    - `lazy`: contact no node until the first call.
    - `connect_timeout`: how long to retry. By default there is one attempt of five seconds.
    - `timeout`, `level`: the defaults of later calls, otherwise 2 seconds and the bucket's level.
    - `zone`, `region`: the client's location. Replicas there are asked first.
    - `connections_max`: the maximum number of open connections.
    - `idle_after`: how long an unused connection stays open, by default a minute.
    - `check_one_in`: one read at level `one` in this many triggers read repair; 0 disables that.
    - `circuit_breaker`: fail calls at once after their replicas have been down for `timeout`.
    - `failover`: send calls at `local_quorum` to another region while this one has no majority.
      Reads can then miss acknowledged writes.

    Raises `InvalidInput` if a setting is invalid, `Unavailable` if no node answers in time, and
    `Unauthorized` if the certificate is refused.
    """
    return _annulet.connect(
        url=url,
        profile=profile,
        seeds=None if seeds is None else _many(seeds, "seed"),
        ca=ca,
        cert=cert,
        key=key,
        address_map=None if address_map is None else _pairs(address_map),
        lazy=lazy,
        connect_timeout=connect_timeout,
        timeout=timeout,
        level=level,
        zone=zone,
        region=region,
        connections_max=connections_max,
        idle_after=idle_after,
        check_one_in=check_one_in,
        circuit_breaker=circuit_breaker,
        failover=failover,
    )


class _Caller:
    __slots__ = ()

    _native: Any
    _run: Any

    def _call(self, name: str, arguments: dict[str, Any], /, **options: Any) -> Any:
        """Makes a call of the facade. An option that is `None` is unset."""
        return self._run(self._native.call(name, arguments, **options))


class BucketCalls(_Caller):
    """Reads and writes the keys of one bucket.

    Keys and values are `str`, which is stored as UTF-8, or bytes-like. A key has 1 to 4,096 bytes,
    and a value at most 16 MiB by default. Durations are seconds or a `timedelta`.

    The calls share these options:

    - `level`: how many replicas must answer: `one`, `quorum`, `all`, `local_quorum`, `each_quorum`,
      `available`, or counts such as `r=2,w=2`. The default is the client's level, or else the
      bucket's. Strong buckets refuse this option.
    - `timeout`: the deadline of the whole call, 1 ms to 10 minutes. Without it, a call in a burst
      can queue before the client's timeout starts.
    - `ttl`, `expires_at`: when the value expires, as a duration or as Unix seconds or a `datetime`.
      Give at most one. The default is the bucket's TTL, and `ttl=math.inf` means never.
    - `stale`: in a strong bucket, read any one replica, which is fast but may return old data.

    A call that fails raises a subclass of `Error`. A write that fails or is cancelled may still be
    applied: see `Error.outcome`.
    """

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
        """Returns the entry of a key, or `None` if the key is absent or has expired."""
        return self._run(self._native.get(key, level, timeout, stale))

    def get_merged(self, key, resolve, *, level=None, timeout=None):
        """Reads a key of a `siblings` bucket, and merges its siblings with `resolve`.

        If there are unmerged siblings, `resolve` receives the list of them and returns the entry's
        value. That value is not stored: put it with the entry's context to replace the siblings.
        Raises `InvalidInput` in a bucket of another mode.
        """
        return self._drive(_get_merged(self._native, key, resolve, level=level, timeout=timeout))

    def get_or_compute(
        self,
        key: Any,
        compute: Any,
        *,
        ttl: Any = None,
        locks: str | None = None,
        wait: Any = None,
        level: Any = None,
        timeout: Any = None,
    ) -> Any:
        """Returns the entry of a key in an `lww` bucket. A miss stores the result of `compute`.

        Concurrent misses of this client share one computation, and a put or delete meanwhile wins.
        In an outage the value is computed and returned, with an empty `version`.

        - `locks`: the name of a strong bucket, so that usually only one of all clients computes.
        - `wait`: how long a computation may take before one waiter computes too, by default 10 s.
        - `timeout`: applies to each read and write, and not to `compute`.
        """
        if not callable(compute):
            raise TypeError(f"compute must be a function, not {type(compute).__name__}")
        if _fill.is_computing(self._name, key):
            wait = 0
        fill = self._native.begin_fill(
            {"key": key}, ttl=ttl, locks=locks, wait=wait, level=level, timeout=timeout
        )
        return self._drive(_fill.steps(fill, self._name, key, compute))

    def exists(self, key, *, level=None, timeout=None, stale=False):
        """Returns whether a key has an unexpired value, without transferring the value."""
        return self._call("exists", {"key": key}, level=level, timeout=timeout, stale=stale)

    def put(self, key, value, *, ttl=None, expires_at=None, context=None, level=None, timeout=None):
        """Stores a value under a key.

        In a `siblings` bucket, pass the `context` of an earlier read to replace the values that it
        returned. Without a context, the put adds a sibling.
        """
        return self._run(self._native.put(key, value, ttl, expires_at, context, level, timeout))

    def put_json(
        self, key, value, *, ttl=None, expires_at=None, context=None, level=None, timeout=None
    ):
        """Stores a value as JSON, with the options of `put`. `Entry.json` decodes it.

        It also takes Pydantic models, dataclasses, dates, decimals, enums and UUIDs. Raises
        `InvalidInput` for NaN, an infinity or a masked secret, whose contents would be lost.
        """
        text = encode_json(value)
        return self._run(self._native.put(key, text, ttl, expires_at, context, level, timeout))

    def delete(self, key, *, context=None, level=None, timeout=None):
        """Deletes a key. Deleting an absent key is not an error.

        In a `siblings` bucket, this deletes only the values that `context` covers. Without a
        context, it reads the key first and deletes the values that it finds.
        """
        return self._call("delete", {"key": key}, context=context, level=level, timeout=timeout)

    def remove(self, key, *, level=None, timeout=None):
        """Deletes a key of a strong bucket, and returns whether it had a value.

        Of concurrent callers, one gets `True`. Raises `InvalidInput` in a bucket of another mode.
        """
        return self._call("remove", {"key": key}, level=level, timeout=timeout)

    def delete_prefix(self, prefix, *, across_groups=False, level=None, timeout=None):
        """Deletes every key that starts with a non-empty prefix, and returns how many it found.

        This is not atomic: keys written meanwhile may survive. The timeout applies to each page.
        In a bucket with key groups, a prefix without the separator needs `across_groups`.
        """
        return self._call(
            "delete_prefix",
            {"prefix": prefix},
            across_groups=across_groups,
            level=level,
            timeout=timeout,
        )

    def delete_group(self, group: Any, *, level: Any = None, timeout: Any = None) -> Any:
        """Deletes one key group like `delete_prefix`, including the key that equals its name.

        Raises `InvalidInput` if the name contains the separator, or the bucket has no groups.
        """
        return self._call("delete_group", {"group": group}, level=level, timeout=timeout)

    def clear(self, *, level=None, timeout=None):
        """Deletes every key of the bucket, and returns how many it found.

        This is not atomic: keys written meanwhile may survive. The timeout applies to each page.
        """
        return self._call("clear", {}, level=level, timeout=timeout)

    def increment(self, key, by, *, ttl=None, expires_at=None, must_exist=False, timeout=None):
        """Atomically adds to a counter in a strong bucket, and returns the new value.

        A counter is a signed 64-bit integer in decimal text. An absent key counts as 0, or raises
        `Conflict` with `must_exist`. `ttl` and `expires_at` apply only to a new key. Raises
        `InvalidInput` if the value is not such an integer or the result would overflow.
        """
        return self._call(
            "increment",
            {"key": key, "by": by},
            ttl=ttl,
            expires_at=expires_at,
            must_exist=must_exist,
            timeout=timeout,
        )

    def increment_detailed(
        self, key, by, *, ttl=None, expires_at=None, must_exist=False, timeout=None
    ):
        """Increments like `increment`, and returns the new value with its expiry time."""
        return self._call(
            "increment_detailed",
            {"key": key, "by": by},
            ttl=ttl,
            expires_at=expires_at,
            must_exist=must_exist,
            timeout=timeout,
        )

    def lock(self, name, ttl, *, timeout=None):
        """Acquires the lock `name` in a strong bucket. Use the result as a context manager.

        The client renews the lock until it is released. If its holder dies, the lock is free again
        after `ttl`, which is 100 ms to 24 hours. Locks are not reentrant.

        Raises `Conflict` if the lock is still taken after `timeout`. A timeout of 0 makes one
        attempt, and `math.inf` waits without limit.
        """
        return self._lock(self._native.call("lock", {"key": name, "ttl": ttl}, timeout=timeout))

    def touch(self, key, *, ttl=None, expires_at=None, level=None, timeout=None):
        """Changes a value's expiry time. Returns `None` if the key is absent.

        Without `ttl` or `expires_at`, this applies the bucket's default TTL, and raises
        `InvalidInput` if there is none. A `siblings` bucket refuses it.
        """
        return self._call(
            "touch", {"key": key}, ttl=ttl, expires_at=expires_at, level=level, timeout=timeout
        )

    def put_if_version(
        self, key, value, version, *, ttl=None, expires_at=None, timeout=None, keep_ttl=False
    ):
        """Stores a value in a strong bucket only if the key has this version (compare-and-set).

        The key keeps its expiry time as in `update`.
        Raises `Conflict`, and changes nothing, if the key has another version or is absent.
        """
        return self._call(
            "put_if_version",
            {"key": key, "value": value, "version": version},
            ttl=ttl,
            expires_at=expires_at,
            timeout=timeout,
            keep_ttl=keep_ttl,
        )

    def put_if_absent(self, key, value, *, ttl=None, expires_at=None, timeout=None):
        """Stores a value in a strong bucket only if the key is absent or has expired.

        Raises `Conflict`, and changes nothing, if the key has a value.
        """
        return self._call(
            "put_if_absent",
            {"key": key, "value": value},
            ttl=ttl,
            expires_at=expires_at,
            timeout=timeout,
        )

    def delete_if_version(self, key, version, *, timeout=None):
        """Deletes a key of a strong bucket only if it has this version.

        Raises `Conflict`, and changes nothing, if the key has another version or is absent.
        """
        return self._call("delete_if_version", {"key": key, "version": version}, timeout=timeout)

    def update(self, key, change, *, ttl=None, expires_at=None, timeout=None, keep_ttl=False):
        """Atomically replaces a value in a strong bucket with the result of `change`.

        `change` receives the current value, or `None` if the key is absent. It returns the new
        value, or `DELETE` to delete the key. It is called again whenever another write intervenes,
        so it must have no side effects. The timeout covers all attempts.

        The key keeps its expiry time unless the call or the bucket has a TTL, and `ttl=math.inf`
        makes it permanent. With `keep_ttl`, any TTL applies only to a new key.

        Returns `None` if the key was absent and `change` returned `DELETE`.
        """
        options = {"ttl": ttl, "expires_at": expires_at, "timeout": timeout, "keep_ttl": keep_ttl}
        return self._drive(_update(self._native, key, change, **options))

    def resolve(self, key, op_id):
        """Determines whether a write with an unknown outcome was applied in a strong bucket.

        `op_id` comes from the write's error. The result is one of:

        - `("applied", version)`
        - `("not_applied", None)`: the write never will be applied.
        - `("forgotten", None)`: over 32 other writes, or the bucket's grace period, have passed.
        """
        return self._call("resolve", {"key": key, "op_id": op_id})

    def multi_get(self, keys, *, level=None, timeout=None, stale=False, raise_on_error=True):
        """Reads many keys, and returns an `Entry` or `None` for each, in order.

        If a key fails, it raises as `multi_put` does.
        """
        operation = self._native.multi_get(_many(keys), level, timeout, stale)
        return self._drive(_raising(operation)) if raise_on_error else self._run(operation)

    def multi_put(
        self, entries, *, ttl=None, expires_at=None, level=None, timeout=None, raise_on_error=True
    ):
        """Stores a mapping or pairs, and returns a `Written` for each, in order.

        This is not atomic. If keys fail, it waits for the others and raises an `Error` whose
        `results` has a `Written` or an `Error` for each key. `raise_on_error=False` returns those.
        """
        operation = self._native.multi_put(_pairs(entries), ttl, expires_at, level, timeout)
        return self._drive(_raising(operation)) if raise_on_error else self._run(operation)

    def multi_delete(self, keys, *, level=None, timeout=None, raise_on_error=True):
        """Deletes many keys, and returns a `Written` for each, in order.

        This is not atomic, and it raises as `multi_put` does.
        """
        operation = self._native.multi_delete(_many(keys), level, timeout)
        return self._drive(_raising(operation)) if raise_on_error else self._run(operation)

    def scan(
        self,
        *,
        prefix=None,
        start_after=None,
        reverse=False,
        limit=None,
        page_entries=None,
        cursor=None,
        level=None,
        timeout=None,
    ):
        """Iterates over the bucket's keys. See `Scan` for the guarantees.

        - `prefix`: return only keys that start with this. If it contains the bucket's group
          separator, only that group is read, in byte order. Otherwise the nodes read all keys, and
          the result is not sorted.
        - `start_after`: in a group, start after this key, which need not exist.
        - `reverse`: in a group, return the keys in descending order.
        - `limit`: end after this many keys, at least 1.
        - `page_entries`: how many entries to fetch at a time, at most 1,024.
        - `cursor`: resume from the `Scan.cursor` of an earlier scan of these keys.
        - `timeout`: applies to each request for part of a page.
        """
        native = self._native.scan(
            keys_only=True,
            prefix=prefix,
            page_entries=page_entries,
            cursor=cursor,
            level=level,
            timeout=timeout,
            start_after=start_after,
            reverse=reverse,
            limit=limit,
        )
        return self._scan(native, cursor, _key)

    def scan_entries(
        self,
        *,
        prefix=None,
        start_after=None,
        reverse=False,
        limit=None,
        page_entries=None,
        cursor=None,
        level=None,
        timeout=None,
    ):
        """Iterates over the bucket's keys and values, with the options of `scan`."""
        native = self._native.scan(
            keys_only=False,
            prefix=prefix,
            page_entries=page_entries,
            cursor=cursor,
            level=level,
            timeout=timeout,
            start_after=start_after,
            reverse=reverse,
            limit=limit,
        )
        return self._scan(native, cursor, _whole)

    def cached(self, max_stale: Any, max_bytes: int) -> Any:
        """Returns a handle of this bucket with a new near cache. Create it once and keep it.

        Its `get` and `multi_get` may return the result of a read that started up to `max_stale`
        ago, but always reflect this client's completed writes. Raises `InvalidInput` unless
        `max_stale` is 1 ms to 24 hours and `max_bytes`, the cache's size, is at least 1,024.
        """
        return type(self)(self._native.cached(max_stale, max_bytes), self._name)

    def watch(self, key: Any, *, level: Any = None) -> Any:
        """Iterates over the current state of a key and then later ones, as `WatchEvent`s.

        A watch may skip states, but never returns to an older one. `level` is `quorum`, the
        default, or `local_quorum`, which uses only the client's region.
        """
        return self._watch(self._native.watch(key, level))


class LockCalls:
    """A held lock. The client renews it until it is released or garbage collected.

    A holder that is paused or cut off for longer than the TTL loses the lock, and may not notice in
    time. Pass `token` to the protected resource, so that it can reject a former holder.
    """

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
        """Releases the lock. Raises `Conflict` if it was lost.

        After a failure in an outage, the client keeps trying in the background, and another call
        succeeds once the lock has been released.
        """
        return self._run(self._native.release())


class SessionCalls:
    """Provides read-your-writes and monotonic reads at every consistency level.

    If no reachable replica is recent enough, a read raises `Unavailable` instead of returning older
    data.
    """

    __slots__ = ("_native",)

    _run: Any
    _bucket: Any

    def __init__(self, native: Any) -> None:
        self._native = native

    def bucket(self, name):
        """Returns a bucket handle whose reads and writes belong to this session."""
        return self._bucket(self._native.bucket(name), name)

    def to_bytes(self):
        """Exports the session as a token of at most 64 KiB, for `Client.session_from`.

        The token is not signed, and a forged one can hide values.
        """
        return self._run(self._native.to_bytes())


class ClientCalls(_Caller):
    """A client of one cluster. It is thread-safe; after a fork, connect again in the child."""

    __slots__ = ("_native",)

    _run: Any
    _bucket: Any
    _session: Any

    def __init__(self, native: Any) -> None:
        self._native = native

    def bucket(self, name):
        """Returns a handle of a bucket, without contacting a node.

        If the bucket does not exist, calls on the handle raise `InvalidInput`.
        """
        return self._bucket(self._native.bucket(name), name)

    def default_bucket(self):
        """Returns the name of the bucket in the URL or profile, or else `default`."""
        return self._native.default_bucket()

    def session(self):
        """Starts a session, which provides read-your-writes and monotonic reads."""
        return self._session(self._native.session())

    def session_from(self, token):
        """Resumes a session from `Session.to_bytes`. Raises `InvalidInput` for an invalid token."""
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
        if_absent=False,
        group_by=None,
        group_max_bytes=None,
    ):
        """Creates a bucket, and returns its policy. Requires the role `admin`.

        - `mode`: how concurrent writes are handled, by default `lww`.
        - `replicas`: the replication factor in each region, 1 to 7; by default 3.
        - `durability`: acknowledge writes after the fsync (`group`, the default) or before it.
        - `read_level`, `write_level`, `ttl`: the defaults for calls.
        - `merge`: the built-in merge that reads apply to siblings.
        - `grace`: how long tombstones and expired records are kept, 10 seconds to 365 days.
        - `max_bytes`: the limit on one copy of the keys and values, at least 1,024.
        - `evict`: evict values at `max_bytes` instead of refusing writes. Only for mode `lww`.
        - `cache`: a size in bytes. It sets `max_bytes`, `evict` and the other defaults of a cache.
        - `regions`: store the bucket only in these regions.
        - `if_absent`: return an existing bucket of this name, mode and separator, unchanged.
          That needs no role.
        - `group_by`: one ASCII character. Keys that agree up to it form a group, which is stored
          together and can be scanned in order.
        - `group_max_bytes`: the limit on one copy of each group, by default 1 GiB.

        `mode`, `durability`, `merge` and `group_by` cannot be changed later. Raises `Conflict` if
        the bucket exists, and `InvalidInput` if the policy is invalid.
        """
        return self._call(
            "create_bucket",
            {"name": name},
            mode=mode,
            replicas=replicas,
            durability=durability,
            read_level=read_level,
            write_level=write_level,
            ttl=ttl,
            merge=merge,
            grace=grace,
            max_bytes=max_bytes,
            evict=evict,
            cache=cache,
            regions=_regions(regions),
            if_absent=if_absent,
            group_by=group_by,
            group_max_bytes=group_max_bytes,
        )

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
        group_by=None,
        group_max_bytes=None,
    ):
        """Changes the given settings, and returns the bucket's policy. Requires the role `admin`.

        `ttl=math.inf` removes the default TTL. `max_bytes=math.inf` removes the size limit, and
        `evict=False` turns it into a quota. `regions=["current"]` keeps the bucket out of regions
        that are added later. Raises `InvalidInput` if the bucket does not exist, or if `group_by`
        is not its separator, which cannot change.
        """
        return self._call(
            "set_bucket",
            {"name": name},
            read_level=read_level,
            write_level=write_level,
            ttl=ttl,
            grace=grace,
            max_bytes=max_bytes,
            evict=evict,
            regions=_regions(regions),
            group_by=group_by,
            group_max_bytes=group_max_bytes,
        )

    def delete_bucket(self, name):
        """Permanently deletes a bucket and its data. Requires the role `admin`."""
        return self._call("delete_bucket", {"name": name})

    def move_bucket(
        self,
        name: str,
        *,
        replicas: int | None = None,
        regions: Iterable[str] | None = None,
    ) -> Any:
        """Starts to move a bucket, which stays usable meanwhile. Requires the role `admin`.

        - `replicas`: the new replication factor in each region, 1 to 7.
        - `regions`: the new home regions, or `["current"]`. `["all"]` or `[]` means every region.

        The cluster finishes the move in the background: see `bucket_move_status`. Raises `Conflict`
        if another move is in progress, or if the bucket already has these settings.
        """
        return self._call(
            "move_bucket", {"name": name}, replicas=replicas, regions=_regions(regions)
        )

    def cancel_bucket_move(self, name: str) -> Any:
        """Cancels a bucket's move, and moves its partitions back. Requires the role `admin`.

        Raises `Conflict` if the bucket has no move to cancel.
        """
        return self._call("cancel_bucket_move", {"name": name})

    def bucket_move_status(self, name: str) -> Any:
        """Returns the progress of a bucket's move. The phase is `done` if there is none."""
        return self._call("bucket_move_status", {"name": name})

    def erase_deleted_buckets(self) -> Any:
        """Starts to erase all deleted buckets from every node's files. Requires the role `admin`.

        Each node rewrites its whole store: see `erasure_status`. Backups are not affected.
        """
        return self._call("erase_deleted_buckets", {})

    def erasure_status(self) -> Any:
        """Returns the progress of `erase_deleted_buckets`."""
        return self._call("erasure_status", {})

    def buckets(self):
        """Returns the policy of every bucket in the cluster."""
        return self._call("buckets", {})

    def statistics(self):
        """Returns this client's counters by name, such as `reads`, `writes` and `errors`."""
        return self._native.statistics()

    def close(self):
        """Closes the client. Later calls raise `Closed`.

        Calls in flight run to completion, but the unstarted steps of an `update` or a large
        multi-key call fail. Held locks are no longer renewed, and expire after their TTL.
        """
        return self._run(self._native.close())


def _many(keys, noun="key"):
    """Collects an iterable into a list, but rejects a single `str` or bytes-like object."""
    if isinstance(keys, (str, bytes, bytearray, memoryview)):
        kind = type(keys).__name__
        raise TypeError(f"{noun}s must be a list of {noun}s, not {kind}: use [{noun}]")
    return list(keys)


def _regions(regions: Any) -> Any:
    return None if regions is None else _many(regions, "region")


def _pairs(given):
    """A list of pairs, from a mapping or from any iterable of pairs."""
    return list(map(tuple, given.items() if hasattr(given, "items") else given))


def _key(entry):
    return entry.key


def _whole(entry):
    return entry


def _raising(operation: Any) -> Generator[Any, list[Any], list[Any]]:
    results = yield operation
    errors = [result for result in results if isinstance(result, Error)]
    if not errors:
        return results
    first = errors[0]
    is_alike = len(errors) == len(results) and all(one.outcome == first.outcome for one in errors)
    error = type(first)(
        f"{len(errors)} of {len(results)} keys failed (see the error's `results`): {first.message}",
        outcome=first.outcome and (first.outcome if is_alike else "unknown"),
        retryable=all(one.retryable for one in errors),
        reason=first.reason,
    )
    error.results = results
    raise error


def _get_merged(native, key, resolve, **options):
    merging = yield native.call("begin_merge", {"key": key}, **options)
    values = merging.unmerged()
    merged = None
    if values is not None:
        merged = yield resolve(values)
    return merging.finish(merged)


def _update(native, key, change, **options):
    update = yield native.call("begin_update", {"key": key}, **options)
    while True:
        entry = yield update.value()
        value = yield change(None if entry is None else entry.value)
        if value is None:
            raise TypeError("the update function returned None: return a value or annulet.DELETE")
        is_done, written = yield update.commit(None if value is DELETE else value)
        if is_done:
            return written
