"""What users see of the native module; the rest is the package's own business."""

from collections.abc import Iterable
from typing import Any, final

from typing_extensions import Buffer

@final
class Entry:
    """A value that was found."""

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
        """The value. Of concurrent values that stand unmerged, the one written last: look at
        `is_merged` before it is taken for all there is."""
    @property
    def siblings(self) -> list[bytes]:
        """All concurrent values, in an order that is the same for every reader; one where there is
        no conflict."""
    @property
    def is_merged(self) -> bool:
        """Whether `value` is all there is: there is one value, or they were merged."""
    @property
    def context(self) -> bytes:
        """What was seen, in a bucket of mode `siblings`: hand it back with the next write of this
        key, which then replaces just that. Empty in other buckets."""
    @property
    def version(self) -> str:
        """Its version, opaque: two reads of one version give one value. `put_if_version` and
        `delete_if_version` take it."""
    @property
    def expires_at(self) -> float | None:
        """When it expires, in seconds since 1970; `None`: never."""
    def text(self) -> str:
        """The value as UTF-8 text. Raises `InvalidInput` if it is not."""
    def json(self) -> Any:
        """The value parsed as JSON. Raises `InvalidInput` if it is not JSON."""

@final
class Written:
    """A write that was done."""

    def __new__(
        cls, version: str, superseded: bool, context: bytes | None, siblings: int
    ) -> Written: ...
    @property
    def version(self) -> str:
        """The version written, opaque; empty for a delete of concurrent values, which leaves
        none."""
    @property
    def superseded(self) -> bool:
        """Whether a newer version was there already, so that readers see that one. It happens when
        two clients write one key at the same time, or their clocks differ."""
    @property
    def context(self) -> bytes | None:
        """What to hand back with the next write of this key, in a bucket of mode `siblings`. `None`
        where other values stand beside this one: read the key first."""
    @property
    def siblings(self) -> int:
        """How many concurrent values there are now, in a bucket of mode `siblings`."""

@final
class ScanEntry:
    """A key that a scan found."""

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
    def key(self) -> bytes: ...
    @property
    def value(self) -> bytes | None:
        """Its value, as `Entry` has it; `None` in a scan of keys."""
    @property
    def siblings(self) -> list[bytes]:
        """All concurrent values of a bucket of mode `siblings`; none in a scan of keys."""
    @property
    def is_merged(self) -> bool:
        """Whether `value` is all there is, as `Entry` has it; `False` in a scan of keys."""
    @property
    def version(self) -> str:
        """The version of the value, opaque."""
    @property
    def expires_at(self) -> float | None:
        """When it expires, in seconds since 1970; `None`: never."""
    def text(self) -> str:
        """The value as UTF-8 text. Raises `InvalidInput` if it is not."""
    def json(self) -> Any:
        """The value parsed as JSON. Raises `InvalidInput` if it is not JSON."""

@final
class Count:
    """A counter after an increment."""

    def __new__(cls, value: int, expires_at: float | None) -> Count: ...
    @property
    def value(self) -> int: ...
    @property
    def expires_at(self) -> float | None:
        """When it expires, in seconds since 1970; `None`: never."""

@final
class BucketPolicy:
    """A bucket of a cluster."""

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
    ) -> BucketPolicy: ...
    @property
    def name(self) -> str: ...
    @property
    def mode(self) -> str:
        """What becomes of concurrent writes: `lww`, `siblings` or `strong`."""
    @property
    def replicas(self) -> int:
        """Owners of each key in each region."""
    @property
    def durability(self) -> str:
        """When a write is acknowledged: `group`, once it is on disk, or `async`, up to 10 ms before
        that."""
    @property
    def read_level(self) -> str:
        """Level of reads that name none."""
    @property
    def write_level(self) -> str:
        """Level of writes that name none."""
    @property
    def ttl(self) -> float | None:
        """How many seconds a value lives if its writer does not say; `None`: for good."""
    @property
    def merge(self) -> str | None:
        """What reads make of concurrent values: `union`, `max`, `counter` or `lww`; `None`: they
        stand until the application merges them."""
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

def counter_total(value: Buffer | None) -> int: ...
def counter_add(value: Buffer | None, amount: int) -> bytes: ...
def set_elements(value: Buffer | None) -> set[bytes]: ...
def set_of(elements: Iterable[str | Buffer]) -> bytes: ...
def __getattr__(name: str) -> Any: ...
