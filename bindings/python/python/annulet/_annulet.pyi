"""The public part of the native module. tools/sync_stub.py copies its docstrings from src/."""

from collections.abc import Iterable
from typing import Any, Literal, TypeVar, final, overload

from typing_extensions import Buffer

_T = TypeVar("_T")

@final
class Entry:
    """The value of a key, with its version and expiry time."""

    def __new__(
        cls,
        value: bytes,
        siblings: list[bytes],
        is_merged: bool,
        context: bytes,
        version: str,
        expires_at: float | None,
    ) -> Entry: ...
    @property
    def value(self) -> bytes:
        """The value. If there are unmerged siblings, this raises `Conflict`, as `text` and `json`
        do: read `siblings`, or use `Bucket.get_merged`.
        """
    @property
    def siblings(self) -> list[bytes]:
        """All concurrent values, in the same order for every reader. Without a conflict there
        is one.
        """
    @property
    def is_merged(self) -> bool:
        """Whether there is a `value`: the key has only one, or its siblings were merged."""
    @property
    def context(self) -> bytes:
        """In a `siblings` bucket, pass this to the next write of the key to replace the values
        that were read. Empty in other buckets.
        """
    @property
    def version(self) -> str:
        """An opaque version, for `put_if_version` and `delete_if_version`. Two reads with the
        same version return the same value.
        """
    @property
    def expires_at(self) -> float | None:
        """The expiry time in Unix seconds, or `None` if the value never expires."""
    def text(self) -> str:
        """Decodes the value as UTF-8. Raises `InvalidInput` if it is not valid UTF-8."""
    @overload
    def json(self, model: None = None) -> Any:
        """Parses the value as JSON, and validates it if `model` is given: a Pydantic model, a
        dataclass or a type such as `list[User]`. Raises `InvalidInput` if either fails.
        """
    @overload
    def json(self, model: type[_T]) -> _T:
        """Parses the value as JSON, and validates it if `model` is given: a Pydantic model, a
        dataclass or a type such as `list[User]`. Raises `InvalidInput` if either fails.
        """

@final
class Written:
    """The result of a successful write."""

    def __new__(
        cls, version: str, superseded: bool, context: bytes | None, siblings: int
    ) -> Written: ...
    @property
    def version(self) -> str:
        """The opaque version that was written. Empty for a delete in a `siblings` bucket."""
    @property
    def superseded(self) -> bool:
        """Whether a newer version already existed, which readers see instead. This happens when
        two clients write a key concurrently, or their clocks differ.
        """
    @property
    def context(self) -> bytes | None:
        """In a `siblings` bucket, the context for the next write of the key. `None` if the key
        has other siblings: read it first.
        """
    @property
    def siblings(self) -> int:
        """In a `siblings` bucket, the number of siblings after the write."""

@final
class ScanEntry:
    """A key and its value, from `Bucket.scan_entries`."""

    def __new__(
        cls,
        key: bytes,
        value: bytes | None,
        siblings: list[bytes],
        is_merged: bool,
        version: str,
        expires_at: float | None,
    ) -> ScanEntry: ...
    @property
    def key(self) -> bytes:
        """The key."""
    @property
    def value(self) -> bytes:
        """The value, as in `Entry`."""
    @property
    def siblings(self) -> list[bytes]:
        """All concurrent values, as in `Entry`."""
    @property
    def is_merged(self) -> bool:
        """Whether there is a `value`, as in `Entry`."""
    @property
    def version(self) -> str:
        """The opaque version of the value."""
    @property
    def expires_at(self) -> float | None:
        """The expiry time in Unix seconds, or `None` if the value never expires."""
    def text(self) -> str:
        """Decodes the value as UTF-8. Raises `InvalidInput` if it is not valid UTF-8."""
    @overload
    def json(self, model: None = None) -> Any:
        """Parses the value as JSON, and validates it if `model` is given: a Pydantic model, a
        dataclass or a type such as `list[User]`. Raises `InvalidInput` if either fails.
        """
    @overload
    def json(self, model: type[_T]) -> _T:
        """Parses the value as JSON, and validates it if `model` is given: a Pydantic model, a
        dataclass or a type such as `list[User]`. Raises `InvalidInput` if either fails.
        """

@final
class Count:
    """A counter after an increment."""

    def __new__(cls, value: int, expires_at: float | None) -> Count: ...
    @property
    def value(self) -> int:
        """The new value."""
    @property
    def expires_at(self) -> float | None:
        """The expiry time in Unix seconds, or `None` if the counter never expires."""

@final
class BucketPolicy:
    """The settings of a bucket."""

    def __new__(
        cls,
        name: str,
        mode: str,
        replicas: int,
        durability: str,
        read_level: str,
        write_level: str,
        ttl: float | None,
        merge: str | None,
        grace: float,
        max_bytes: int | None = None,
        evict: bool = False,
        regions: list[str] | None = None,
        group_by: str | None = None,
        group_max_bytes: int | None = None,
    ) -> BucketPolicy: ...
    @property
    def name(self) -> str:
        """The bucket's name."""
    @property
    def mode(self) -> str:
        """How concurrent writes are handled: `lww`, `siblings` or `strong`."""
    @property
    def replicas(self) -> int:
        """The replication factor in each region."""
    @property
    def durability(self) -> str:
        """When a write is acknowledged: after its fsync (`group`), or up to 10 ms before it
        (`async`).
        """
    @property
    def read_level(self) -> str:
        """The default consistency level of reads."""
    @property
    def write_level(self) -> str:
        """The default consistency level of writes."""
    @property
    def ttl(self) -> float | None:
        """The default TTL in seconds, or `None` if values do not expire by default."""
    @property
    def merge(self) -> str | None:
        """The built-in merge that reads apply to siblings: `union`, `max`, `counter` or `lww`.
        `None` if the application merges them.
        """
    @property
    def grace(self) -> float:
        """How many seconds tombstones and expired records are kept before they are purged."""
    @property
    def max_bytes(self) -> int | None:
        """The limit on the keys and values in one copy of the bucket, if there is one."""
    @property
    def evict(self) -> bool:
        """Whether the bucket evicts values at `max_bytes`. Otherwise the limit is a quota."""
    @property
    def regions(self) -> list[str]:
        """The home regions. Empty if the bucket is stored in every region."""
    @property
    def group_by(self) -> str | None:
        """The separator of the bucket's key groups, or `None` if it has none."""
    @property
    def group_max_bytes(self) -> int | None:
        """The limit on the keys and values in one copy of a group, if the bucket has groups."""

@final
class BucketMoveStatus:
    """The progress of a bucket's move, or of the erasure of the deleted buckets."""

    def __new__(
        cls,
        bucket: str | None,
        phase: str,
        is_cancelled: bool,
        replicas: int,
        regions: list[str],
        partitions: int,
        partitions_left: int,
        waits_for: list[str],
        unreachable: list[str],
        unconfirmed: list[str],
        unconfirmed_count: int,
    ) -> BucketMoveStatus: ...
    @property
    def bucket(self) -> str | None:
        """The bucket's name, or `None` for the erasure of the deleted buckets."""
    @property
    def phase(self) -> Literal["copying", "draining", "erasing", "done"]:
        """`copying`, `draining`, `erasing`, or `done` if nothing is in progress."""
    @property
    def is_cancelled(self) -> bool:
        """Whether the move was cancelled, and the partitions are switching back."""
    @property
    def replicas(self) -> int:
        """The replication factor in each region after the move."""
    @property
    def regions(self) -> list[str]:
        """The home regions after the move. Empty means every region."""
    @property
    def partitions(self) -> int:
        """The number of partitions."""
    @property
    def partitions_left(self) -> int:
        """The number of partitions that have yet to switch to their new replicas."""
    @property
    def waits_for(self) -> list[str]:
        """The addresses of up to 64 nodes that are still draining or erasing."""
    @property
    def unreachable(self) -> list[str]:
        """The addresses of up to 64 nodes that did not answer, and may block the phase."""
    @property
    def unconfirmed(self) -> list[str]:
        """The addresses of up to 64 removed nodes whose disks may still hold the data."""
    @property
    def unconfirmed_count(self) -> int:
        """The number of nodes that were removed before they confirmed the erasure."""

def counter_total(value: Buffer | None) -> int:
    """Returns the total of a value from a bucket with merge `counter`, or 0 for `None`.

    Raises `InvalidInput` if the value is not such a counter.
    """

def counter_add(value: Buffer | None, amount: int) -> bytes:
    """Adds an amount, which may be negative, to a value from a bucket with merge `counter`.

    Put the result with the context of the entry that was read. `None` counts as 0. Concurrent
    additions are all counted.

    A counter supports 256 writers over its lifetime, and slots are never reclaimed. Each process
    uses one slot, and another whenever its read lacks its own last addition: after concurrent
    calls, a failed write or a stale read. If processes restart often, use `Bucket.increment` in a
    strong bucket instead.

    Raises `InvalidInput` for the 257th writer, or if the value is not such a counter.
    """

def set_elements(value: Buffer | None) -> set[bytes]:
    """Returns the elements of a value from a bucket with merge `union`, or none for `None`.

    Raises `InvalidInput` if the value is not such a set.
    """

def set_of(elements: Iterable[str | Buffer]) -> bytes:
    """Encodes `str` or bytes-like elements as a value for a bucket with merge `union`.

    Put the result with the context of the entry that was read. Raises `InvalidInput` for more than
    65,536 distinct elements.
    """

def __getattr__(name: str) -> Any: ...
