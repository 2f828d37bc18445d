# The signatures are maintained here. tools/sync_stub.py copies the docstrings from the sources.
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterable,
    Mapping,
)
from dataclasses import dataclass
from datetime import datetime, timedelta
from os import PathLike
from types import TracebackType
from typing import Any, Generic, Literal, TypeAlias, TypeVar, overload, type_check_only

from typing_extensions import Buffer

from . import sync as sync
from ._annulet import BucketMoveStatus as BucketMoveStatus
from ._annulet import BucketPolicy as BucketPolicy
from ._annulet import Count as Count
from ._annulet import Entry as Entry
from ._annulet import ScanEntry as ScanEntry
from ._annulet import Written as Written
from ._annulet import counter_add as counter_add
from ._annulet import counter_total as counter_total
from ._annulet import set_elements as set_elements
from ._annulet import set_of as set_of
from ._calls import DELETE as DELETE
from ._calls import Change
from ._errors import Closed as Closed
from ._errors import Conflict as Conflict
from ._errors import Error as Error
from ._errors import Internal as Internal
from ._errors import InvalidInput as InvalidInput
from ._errors import Overloaded as Overloaded
from ._errors import Timeout as Timeout
from ._errors import Unauthorized as Unauthorized
from ._errors import Unavailable as Unavailable
from ._watch import WatchEvent as WatchEvent

__all__ = [
    "DELETE",
    "Bucket",
    "BucketMoveStatus",
    "BucketPolicy",
    "Client",
    "Closed",
    "Conflict",
    "Connecting",
    "Count",
    "Entry",
    "Error",
    "Internal",
    "InvalidInput",
    "Lock",
    "Locking",
    "Overloaded",
    "Scan",
    "ScanEntry",
    "Session",
    "Timeout",
    "Unauthorized",
    "Unavailable",
    "Watch",
    "WatchEvent",
    "Written",
    "connect",
    "counter_add",
    "counter_total",
    "set_elements",
    "set_of",
    "sync",
]

__version__: str

_T = TypeVar("_T")
_T_co = TypeVar("_T_co", covariant=True)
_Call: TypeAlias = Coroutine[Any, Any, _T]
_Key: TypeAlias = str | Buffer
_Value: TypeAlias = str | Buffer
_Duration: TypeAlias = float | timedelta
_Moment: TypeAlias = float | datetime
_LevelName: TypeAlias = Literal["one", "quorum", "all", "local_quorum", "each_quorum", "available"]
# Editors suggest the names. Any `str` is accepted, for counts such as `r=2,w=2` and for settings.
_Level: TypeAlias = _LevelName | str
_Maybe: TypeAlias = _T | Awaitable[_T]

class Client:
    """A client of one cluster. It is thread-safe; after a fork, connect again in the child."""

    def __init__(self, native: Any) -> None: ...
    def bucket(self, name: str) -> Bucket:
        """Returns a handle of a bucket, without contacting a node.

        If the bucket does not exist, calls on the handle raise `InvalidInput`.
        """
    def default_bucket(self) -> str:
        """Returns the name of the bucket in the URL or profile, or else `default`."""
    def session(self) -> Session:
        """Starts a session, which provides read-your-writes and monotonic reads."""
    def session_from(self, token: Buffer) -> Session:
        """Resumes a session from `Session.to_bytes`. Raises `InvalidInput` for an invalid token."""
    def create_bucket(
        self,
        name: str,
        *,
        mode: Literal["lww", "siblings", "strong"] | None = None,
        replicas: int | None = None,
        durability: Literal["group", "async"] | None = None,
        read_level: _Level | None = None,
        write_level: _Level | None = None,
        ttl: _Duration | None = None,
        merge: Literal["union", "max", "counter", "lww"] | None = None,
        grace: _Duration | None = None,
        max_bytes: int | None = None,
        evict: bool | None = None,
        cache: int | None = None,
        regions: Iterable[str] | None = None,
        if_absent: bool = False,
        group_by: str | None = None,
        group_max_bytes: int | None = None,
    ) -> _Call[BucketPolicy]:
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
    def set_bucket(
        self,
        name: str,
        *,
        read_level: _Level | None = None,
        write_level: _Level | None = None,
        ttl: _Duration | None = None,
        grace: _Duration | None = None,
        max_bytes: float | None = None,
        evict: bool | None = None,
        regions: Iterable[str] | None = None,
        group_by: str | None = None,
        group_max_bytes: int | None = None,
    ) -> _Call[BucketPolicy]:
        """Changes the given settings, and returns the bucket's policy. Requires the role `admin`.

        `ttl=math.inf` removes the default TTL. `max_bytes=math.inf` removes the size limit, and
        `evict=False` turns it into a quota. `regions=["current"]` keeps the bucket out of regions
        that are added later. Raises `InvalidInput` if the bucket does not exist, or if `group_by`
        is not its separator, which cannot change.
        """
    def delete_bucket(self, name: str) -> _Call[None]:
        """Permanently deletes a bucket and its data. Requires the role `admin`."""
    def move_bucket(
        self,
        name: str,
        *,
        replicas: int | None = None,
        regions: Iterable[str] | None = None,
    ) -> _Call[None]:
        """Starts to move a bucket, which stays usable meanwhile. Requires the role `admin`.

        - `replicas`: the new replication factor in each region, 1 to 7.
        - `regions`: the new home regions, or `["current"]`. `["all"]` or `[]` means every region.

        The cluster finishes the move in the background: see `bucket_move_status`. Raises `Conflict`
        if another move is in progress, or if the bucket already has these settings.
        """
    def cancel_bucket_move(self, name: str) -> _Call[None]:
        """Cancels a bucket's move, and moves its partitions back. Requires the role `admin`.

        Raises `Conflict` if the bucket has no move to cancel.
        """
    def bucket_move_status(self, name: str) -> _Call[BucketMoveStatus]:
        """Returns the progress of a bucket's move. The phase is `done` if there is none."""
    def erase_deleted_buckets(self) -> _Call[None]:
        """Starts to erase all deleted buckets from every node's files. Requires the role `admin`.

        Each node rewrites its whole store: see `erasure_status`. Backups are not affected.
        """
    def erasure_status(self) -> _Call[BucketMoveStatus]:
        """Returns the progress of `erase_deleted_buckets`."""
    def buckets(self) -> _Call[list[BucketPolicy]]:
        """Returns the policy of every bucket in the cluster."""
    def statistics(self) -> dict[str, int]:
        """Returns this client's counters by name, such as `reads`, `writes` and `errors`."""
    def close(self) -> _Call[None]:
        """Closes the client. Later calls raise `Closed`.

        Calls in flight run to completion, but the unstarted steps of an `update` or a large
        multi-key call fail. Held locks are no longer renewed, and expire after their TTL.
        """
    async def __aenter__(self) -> Client: ...
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Connecting(Coroutine[Any, Any, Client]):
    """A client that is being connected: await it, or use it in `async with`."""

    def __init__(self, operation: Any) -> None: ...
    def send(self, value: Any) -> Any: ...
    def throw(self, *raised: Any) -> Any: ...
    def close(self) -> None: ...
    def __await__(self) -> Generator[Any, None, Client]: ...
    async def __aenter__(self) -> Client: ...
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Lock:
    """A held lock. The client renews it until it is released or garbage collected.

    A holder that is paused or cut off for longer than the TTL loses the lock, and may not notice in
    time. Pass `token` to the protected resource, so that it can reject a former holder.
    """

    def __init__(self, native: Any) -> None: ...
    @property
    def token(self) -> int:
        """The fencing token. Every later holder of this lock gets a higher one."""
    @property
    def is_held(self) -> bool:
        """Whether the lock is neither released nor known to be lost. It contacts no server."""
    def release(self) -> _Call[None]:
        """Releases the lock. Raises `Conflict` if it was lost.

        After a failure in an outage, the client keeps trying in the background, and another call
        succeeds once the lock has been released.
        """
    async def __aenter__(self) -> Lock: ...
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Locking(Coroutine[Any, Any, Lock]):
    """A lock that is being acquired: await it, or use it in `async with`."""

    def __init__(self, operation: Any) -> None: ...
    def send(self, value: Any) -> Any: ...
    def throw(self, *raised: Any) -> Any: ...
    def close(self) -> None: ...
    def __await__(self) -> Generator[Any, None, Lock]: ...
    async def __aenter__(self) -> Lock: ...
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Session:
    """Provides read-your-writes and monotonic reads at every consistency level.

    If no reachable replica is recent enough, a read raises `Unavailable` instead of returning older
    data.
    """

    def __init__(self, native: Any) -> None: ...
    def bucket(self, name: str) -> Bucket:
        """Returns a bucket handle whose reads and writes belong to this session."""
    def to_bytes(self) -> _Call[bytes]:
        """Exports the session as a token of at most 64 KiB, for `Client.session_from`.

        The token is not signed, and a forged one can hide values.
        """

class Bucket:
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

    def __init__(self, native: Any, name: str) -> None: ...
    @property
    def name(self) -> str:
        """The bucket's name."""
    def get(
        self,
        key: _Key,
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        stale: bool = False,
    ) -> _Call[Entry | None]:
        """Returns the entry of a key, or `None` if the key is absent or has expired."""
    def get_merged(
        self,
        key: _Key,
        resolve: Callable[[list[bytes]], _Maybe[_Value]],
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[Entry | None]:
        """Reads a key of a `siblings` bucket, and merges its siblings with `resolve`.

        If there are unmerged siblings, `resolve` receives the list of them and returns the entry's
        value. That value is not stored: put it with the entry's context to replace the siblings.
        Raises `InvalidInput` in a bucket of another mode.
        """
    def get_or_compute(
        self,
        key: _Key,
        compute: Callable[[], _Maybe[_Value]],
        *,
        ttl: _Duration | None = None,
        locks: str | None = None,
        wait: _Duration | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[Entry]:
        """Returns the entry of a key in an `lww` bucket. A miss stores the result of `compute`.

        Concurrent misses of this client share one computation, and a put or delete meanwhile wins.
        In an outage the value is computed and returned, with an empty `version`.

        - `locks`: the name of a strong bucket, so that usually only one of all clients computes.
        - `wait`: how long a computation may take before one waiter computes too, by default 10 s.
        - `timeout`: applies to each read and write, and not to `compute`.
        """
    def exists(
        self,
        key: _Key,
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        stale: bool = False,
    ) -> _Call[bool]:
        """Returns whether a key has an unexpired value, without transferring the value."""
    def put(
        self,
        key: _Key,
        value: _Value,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        context: Buffer | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[Written]:
        """Stores a value under a key.

        In a `siblings` bucket, pass the `context` of an earlier read to replace the values that it
        returned. Without a context, the put adds a sibling.
        """
    def put_json(
        self,
        key: _Key,
        value: Any,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        context: Buffer | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[Written]:
        """Stores a value as JSON, with the options of `put`. `Entry.json` decodes it.

        It also takes Pydantic models, dataclasses, dates, decimals, enums and UUIDs. Raises
        `InvalidInput` for NaN, an infinity or a masked secret, whose contents would be lost.
        """
    def delete(
        self,
        key: _Key,
        *,
        context: Buffer | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[Written]:
        """Deletes a key. Deleting an absent key is not an error.

        In a `siblings` bucket, this deletes only the values that `context` covers. Without a
        context, it reads the key first and deletes the values that it finds.
        """
    def remove(
        self,
        key: _Key,
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[bool]:
        """Deletes a key of a strong bucket, and returns whether it had a value.

        Of concurrent callers, one gets `True`. Raises `InvalidInput` in a bucket of another mode.
        """
    def delete_group(
        self,
        group: _Key,
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[int]:
        """Deletes one key group like `delete_prefix`, including the key that equals its name.

        Raises `InvalidInput` if the name contains the separator, or the bucket has no groups.
        """
    def delete_prefix(
        self,
        prefix: _Key,
        *,
        across_groups: bool = False,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[int]:
        """Deletes every key that starts with a non-empty prefix, and returns how many it found.

        This is not atomic: keys written meanwhile may survive. The timeout applies to each page.
        In a bucket with key groups, a prefix without the separator needs `across_groups`.
        """
    def clear(
        self,
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[int]:
        """Deletes every key of the bucket, and returns how many it found.

        This is not atomic: keys written meanwhile may survive. The timeout applies to each page.
        """
    def increment(
        self,
        key: _Key,
        by: int,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        must_exist: bool = False,
        timeout: _Duration | None = None,
    ) -> _Call[int]:
        """Atomically adds to a counter in a strong bucket, and returns the new value.

        A counter is a signed 64-bit integer in decimal text. An absent key counts as 0, or raises
        `Conflict` with `must_exist`. `ttl` and `expires_at` apply only to a new key. Raises
        `InvalidInput` if the value is not such an integer or the result would overflow.
        """
    def increment_detailed(
        self,
        key: _Key,
        by: int,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        must_exist: bool = False,
        timeout: _Duration | None = None,
    ) -> _Call[Count]:
        """Increments like `increment`, and returns the new value with its expiry time."""
    def lock(
        self,
        name: _Key,
        ttl: _Duration,
        *,
        timeout: _Duration | None = None,
    ) -> Locking:
        """Acquires the lock `name` in a strong bucket. Use the result as a context manager.

        The client renews the lock until it is released. If its holder dies, the lock is free again
        after `ttl`, which is 100 ms to 24 hours. Locks are not reentrant.

        Raises `Conflict` if the lock is still taken after `timeout`. A timeout of 0 makes one
        attempt, and `math.inf` waits without limit.
        """
    def touch(
        self,
        key: _Key,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[Written | None]:
        """Changes a value's expiry time. Returns `None` if the key is absent.

        Without `ttl` or `expires_at`, this applies the bucket's default TTL, and raises
        `InvalidInput` if there is none. A `siblings` bucket refuses it.
        """
    def put_if_version(
        self,
        key: _Key,
        value: _Value,
        version: str,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        timeout: _Duration | None = None,
        keep_ttl: bool = False,
    ) -> _Call[Written]:
        """Stores a value in a strong bucket only if the key has this version (compare-and-set).

        The key keeps its expiry time as in `update`.
        Raises `Conflict`, and changes nothing, if the key has another version or is absent.
        """
    def put_if_absent(
        self,
        key: _Key,
        value: _Value,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        timeout: _Duration | None = None,
    ) -> _Call[Written]:
        """Stores a value in a strong bucket only if the key is absent or has expired.

        Raises `Conflict`, and changes nothing, if the key has a value.
        """
    def delete_if_version(
        self,
        key: _Key,
        version: str,
        *,
        timeout: _Duration | None = None,
    ) -> _Call[Written]:
        """Deletes a key of a strong bucket only if it has this version.

        Raises `Conflict`, and changes nothing, if the key has another version or is absent.
        """
    def update(
        self,
        key: _Key,
        change: Callable[[bytes | None], _Maybe[_Value | Change]],
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        timeout: _Duration | None = None,
        keep_ttl: bool = False,
    ) -> _Call[Written | None]:
        """Atomically replaces a value in a strong bucket with the result of `change`.

        `change` receives the current value, or `None` if the key is absent. It returns the new
        value, or `DELETE` to delete the key. It is called again whenever another write intervenes,
        so it must have no side effects. The timeout covers all attempts.

        The key keeps its expiry time unless the call or the bucket has a TTL, and `ttl=math.inf`
        makes it permanent. With `keep_ttl`, any TTL applies only to a new key.

        Returns `None` if the key was absent and `change` returned `DELETE`.
        """
    def resolve(
        self, key: _Key, op_id: str
    ) -> _Call[tuple[Literal["applied", "not_applied", "forgotten"], str | None]]:
        """Determines whether a write with an unknown outcome was applied in a strong bucket.

        `op_id` comes from the write's error. The result is one of:

        - `("applied", version)`
        - `("not_applied", None)`: the write never will be applied.
        - `("forgotten", None)`: over 32 other writes, or the bucket's grace period, have passed.
        """
    @overload
    def multi_get(
        self,
        keys: Iterable[_Key],
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        stale: bool = False,
        raise_on_error: Literal[True] = True,
    ) -> _Call[list[Entry | None]]:
        """Reads many keys, and returns an `Entry` or `None` for each, in order.

        If a key fails, it raises as `multi_put` does.
        """
    @overload
    def multi_get(
        self,
        keys: Iterable[_Key],
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        stale: bool = False,
        raise_on_error: bool,
    ) -> _Call[list[Entry | Error | None]]:
        """Reads many keys, and returns an `Entry` or `None` for each, in order.

        If a key fails, it raises as `multi_put` does.
        """
    @overload
    def multi_put(
        self,
        entries: Mapping[Any, _Value] | Iterable[tuple[_Key, _Value]],
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        raise_on_error: Literal[True] = True,
    ) -> _Call[list[Written]]:
        """Stores a mapping or pairs, and returns a `Written` for each, in order.

        This is not atomic. If keys fail, it waits for the others and raises an `Error` whose
        `results` has a `Written` or an `Error` for each key. `raise_on_error=False` returns those.
        """
    @overload
    def multi_put(
        self,
        entries: Mapping[Any, _Value] | Iterable[tuple[_Key, _Value]],
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        raise_on_error: bool,
    ) -> _Call[list[Written | Error]]:
        """Stores a mapping or pairs, and returns a `Written` for each, in order.

        This is not atomic. If keys fail, it waits for the others and raises an `Error` whose
        `results` has a `Written` or an `Error` for each key. `raise_on_error=False` returns those.
        """
    @overload
    def multi_delete(
        self,
        keys: Iterable[_Key],
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        raise_on_error: Literal[True] = True,
    ) -> _Call[list[Written]]:
        """Deletes many keys, and returns a `Written` for each, in order.

        This is not atomic, and it raises as `multi_put` does.
        """
    @overload
    def multi_delete(
        self,
        keys: Iterable[_Key],
        *,
        level: _Level | None = None,
        timeout: _Duration | None = None,
        raise_on_error: bool,
    ) -> _Call[list[Written | Error]]:
        """Deletes many keys, and returns a `Written` for each, in order.

        This is not atomic, and it raises as `multi_put` does.
        """
    def scan(
        self,
        *,
        prefix: _Key | None = None,
        start_after: _Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        page_entries: int | None = None,
        cursor: str | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> Scan[bytes]:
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
    def scan_entries(
        self,
        *,
        prefix: _Key | None = None,
        start_after: _Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        page_entries: int | None = None,
        cursor: str | None = None,
        level: _Level | None = None,
        timeout: _Duration | None = None,
    ) -> Scan[ScanEntry]:
        """Iterates over the bucket's keys and values, with the options of `scan`."""
    def cached(self, max_stale: _Duration, max_bytes: int) -> Bucket:
        """Returns a handle of this bucket with a new near cache. Create it once and keep it.

        Its `get` and `multi_get` may return the result of a read that started up to `max_stale`
        ago, but always reflect this client's completed writes. Raises `InvalidInput` unless
        `max_stale` is 1 ms to 24 hours and `max_bytes`, the cache's size, is at least 1,024.
        """
    def watch(self, key: _Key, *, level: _Level | None = None) -> Watch:
        """Iterates over the current state of a key and then later ones, as `WatchEvent`s.

        A watch may skip states, but never returns to an older one. `level` is `quorum`, the
        default, or `local_quorum`, which uses only the client's region.
        """

@type_check_only
@dataclass(frozen=True)
class _ValueEvent(WatchEvent):
    state: Literal["value"]
    entry: Entry = ...
    error: None = None

@type_check_only
@dataclass(frozen=True)
class _AbsentEvent(WatchEvent):
    state: Literal["absent"]
    entry: None = None
    error: None = None

@type_check_only
@dataclass(frozen=True)
class _UnavailableEvent(WatchEvent):
    state: Literal["unavailable"]
    entry: None = None
    error: Error = ...

# A test of `state` tells a type checker which fields are set.
_Event: TypeAlias = _ValueEvent | _AbsentEvent | _UnavailableEvent

class Watch:
    """A watch of one key. It closes if it is garbage collected."""

    def __init__(self, native: Any) -> None: ...
    def __aiter__(self) -> Watch: ...
    async def __anext__(self) -> _Event: ...
    async def aclose(self) -> None:
        """Stops the watch, and ends every loop over it."""
    async def __aenter__(self) -> Watch: ...
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Scan(Generic[_T_co]):
    """An iteration over a bucket. A new loop resumes where the previous one stopped.

    A scan is not a snapshot. At `quorum` or above, it returns exactly once each key that was
    written at that level before it began and has not changed since. Keys that are written or
    deleted meanwhile may or may not appear. At level `one` it can miss keys.
    """

    def __init__(self, native: Any, cursor: str | None, show: Any) -> None: ...
    @property
    def cursor(self) -> str | None:
        """The position from which a later scan can resume, in any client.

        That scan repeats the current page from its start. The cursor is `None` both at the start
        and at the end: see `is_over`. A scan that has reached its `limit` keeps a cursor if more
        keys may follow.
        """
    @property
    def is_over(self) -> bool:
        """Whether the scan has returned all of its entries."""
    def __aiter__(self) -> AsyncIterator[_T_co]: ...
    async def __anext__(self) -> _T_co: ...
    async def aclose(self) -> None:
        """Releases the prefetched pages. The scan can still be resumed."""

def connect(
    url: str | None = None,
    *,
    profile: str | PathLike[str] | None = None,
    seeds: Iterable[str] | None = None,
    ca: str | PathLike[str] | None = None,
    cert: str | PathLike[str] | None = None,
    key: str | PathLike[str] | None = None,
    address_map: Mapping[str, str] | Iterable[tuple[str, str]] | None = None,
    lazy: bool = False,
    connect_timeout: _Duration | None = None,
    timeout: _Duration | None = None,
    level: _Level | None = None,
    zone: str | None = None,
    region: str | None = None,
    connections_max: int | None = None,
    idle_after: _Duration | None = None,
    check_one_in: int | None = None,
    circuit_breaker: bool = False,
    failover: bool = False,
) -> Connecting:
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
