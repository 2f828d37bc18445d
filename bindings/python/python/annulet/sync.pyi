# Made by tools/sync_stub.py from __init__.pyi.
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from os import PathLike
from types import TracebackType
from typing import Any, Generic, Literal, TypeAlias, TypeVar

from typing_extensions import Buffer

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
    "BucketPolicy",
    "Client",
    "Closed",
    "Conflict",
    "Count",
    "Entry",
    "Error",
    "Internal",
    "InvalidInput",
    "Lock",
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
]

_T_co = TypeVar("_T_co", covariant=True)
_Key: TypeAlias = str | Buffer
_Value: TypeAlias = str | Buffer
_Duration: TypeAlias = float | timedelta
_Moment: TypeAlias = float | datetime

class Client:
    def __init__(self, native: Any) -> None: ...
    def bucket(self, name: str) -> Bucket: ...
    def default_bucket(self) -> str: ...
    def session(self) -> Session: ...
    def session_from(self, token: Buffer) -> Session: ...
    def create_bucket(
        self,
        name: str,
        *,
        mode: Literal["lww", "siblings", "strong"] | None = None,
        replicas: int | None = None,
        durability: Literal["group", "async"] | None = None,
        read_level: str | None = None,
        write_level: str | None = None,
        ttl: _Duration | None = None,
        merge: Literal["union", "max", "counter", "lww"] | None = None,
        grace: _Duration | None = None,
        max_bytes: int | None = None,
        evict: bool | None = None,
        cache: int | None = None,
        regions: Iterable[str] | None = None,
    ) -> BucketPolicy: ...
    def set_bucket(
        self,
        name: str,
        *,
        read_level: str | None = None,
        write_level: str | None = None,
        ttl: _Duration | None = None,
        grace: _Duration | None = None,
        max_bytes: float | None = None,
        evict: bool | None = None,
        regions: Iterable[str] | None = None,
    ) -> BucketPolicy: ...
    def delete_bucket(self, name: str) -> None: ...
    def buckets(self) -> list[BucketPolicy]: ...
    def statistics(self) -> dict[str, int]: ...
    def close(self) -> None: ...
    def __enter__(self) -> Client: ...
    def __exit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Lock:
    def __init__(self, native: Any) -> None: ...
    @property
    def token(self) -> int: ...
    @property
    def is_held(self) -> bool: ...
    def release(self) -> None: ...
    def __enter__(self) -> Lock: ...
    def __exit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Session:
    def __init__(self, native: Any) -> None: ...
    def bucket(self, name: str) -> Bucket: ...
    def to_bytes(self) -> bytes: ...

class Bucket:
    def __init__(self, native: Any, name: str) -> None: ...
    @property
    def name(self) -> str: ...
    def get(
        self,
        key: _Key,
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
        stale: bool = False,
    ) -> Entry | None: ...
    def get_merged(
        self,
        key: _Key,
        resolve: Callable[[list[bytes]], _Value],
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> Entry | None: ...
    def exists(
        self,
        key: _Key,
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
        stale: bool = False,
    ) -> bool: ...
    def put(
        self,
        key: _Key,
        value: _Value,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        context: Buffer | None = None,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> Written: ...
    def put_json(
        self,
        key: _Key,
        value: Any,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        context: Buffer | None = None,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> Written: ...
    def delete(
        self,
        key: _Key,
        *,
        context: Buffer | None = None,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> Written: ...
    def remove(
        self,
        key: _Key,
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> bool: ...
    def delete_prefix(
        self,
        prefix: _Key,
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> int: ...
    def clear(
        self,
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> int: ...
    def increment(
        self,
        key: _Key,
        by: int,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        must_exist: bool = False,
        timeout: _Duration | None = None,
    ) -> int: ...
    def increment_detailed(
        self,
        key: _Key,
        by: int,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        must_exist: bool = False,
        timeout: _Duration | None = None,
    ) -> Count: ...
    def lock(
        self,
        name: _Key,
        ttl: _Duration,
        *,
        timeout: _Duration | None = None,
    ) -> Lock: ...
    def touch(
        self,
        key: _Key,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> Written | None: ...
    def put_if_version(
        self,
        key: _Key,
        value: _Value,
        version: str,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        timeout: _Duration | None = None,
    ) -> Written: ...
    def put_if_absent(
        self,
        key: _Key,
        value: _Value,
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        timeout: _Duration | None = None,
    ) -> Written: ...
    def delete_if_version(
        self,
        key: _Key,
        version: str,
        *,
        timeout: _Duration | None = None,
    ) -> Written: ...
    def update(
        self,
        key: _Key,
        change: Callable[[bytes | None], _Value | Change],
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        timeout: _Duration | None = None,
    ) -> Written | None: ...
    def resolve(
        self, key: _Key, op_id: str
    ) -> tuple[Literal["applied", "not_applied", "forgotten"], str | None]: ...
    def multi_get(
        self,
        keys: Iterable[_Key],
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
        stale: bool = False,
    ) -> list[Entry | Error | None]: ...
    def multi_put(
        self,
        entries: Mapping[Any, _Value] | Iterable[tuple[_Key, _Value]],
        *,
        ttl: _Duration | None = None,
        expires_at: _Moment | None = None,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> list[Written | Error]: ...
    def multi_delete(
        self,
        keys: Iterable[_Key],
        *,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> list[Written | Error]: ...
    def scan(
        self,
        *,
        prefix: _Key | None = None,
        page_entries: int | None = None,
        cursor: str | None = None,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> Scan[bytes]: ...
    def scan_entries(
        self,
        *,
        prefix: _Key | None = None,
        page_entries: int | None = None,
        cursor: str | None = None,
        level: str | None = None,
        timeout: _Duration | None = None,
    ) -> Scan[ScanEntry]: ...
    def cached(self, max_stale: _Duration, max_bytes: int) -> Bucket: ...
    def watch(self, key: _Key) -> Watch: ...

class Watch:
    def __init__(self, native: Any) -> None: ...
    def __iter__(self) -> Watch: ...
    def __next__(self) -> WatchEvent: ...
    def next(self, timeout: _Duration | None = None) -> WatchEvent | None: ...
    def close(self) -> None: ...
    def __enter__(self) -> Watch: ...
    def __exit__(
        self,
        kind: type[BaseException] | None,
        raised: BaseException | None,
        trace: TracebackType | None,
    ) -> None: ...

class Scan(Generic[_T_co]):
    def __init__(self, native: Any, cursor: str | None, show: Any) -> None: ...
    @property
    def cursor(self) -> str | None: ...
    @property
    def is_over(self) -> bool: ...
    def __iter__(self) -> Iterator[_T_co]: ...
    def __next__(self) -> _T_co: ...
    def close(self) -> None: ...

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
    level: str | None = None,
    zone: str | None = None,
    region: str | None = None,
    connections_max: int | None = None,
    idle_after: _Duration | None = None,
    check_one_in: int | None = None,
    circuit_breaker: bool = False,
) -> Client: ...
