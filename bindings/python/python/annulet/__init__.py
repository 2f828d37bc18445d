"""Annulet, a distributed key-value store whose consistency is chosen per bucket and per request.

    client = await annulet.connect()
    users = client.bucket("default")
    await users.put("user:1", b"Ada Lovelace")
    entry = await users.get("user:1")
    await client.close()

`annulet.sync` has the same calls for programs without `asyncio`. `annulet.django`,
`annulet.django_sessions`, `annulet.cachelib`, `annulet.flask_caching`, `annulet.flask_session`,
`annulet.limits` and `annulet.starlette` are adapters for those frameworks. `annulet.tracing`
records OpenTelemetry spans. `annulet.testing` starts a local cluster for tests.
`annulet.caching` has the decorator `memoize`.
`annulet.__version__` is the package's version.

PYTEST_DONT_REWRITE: without this word, pytest warns if the package is imported before it starts.
"""

from __future__ import annotations

from . import sync
from ._annulet import (
    BucketMoveStatus,
    BucketPolicy,
    Count,
    Entry,
    ScanEntry,
    Written,
    counter_add,
    counter_total,
    set_elements,
    set_of,
)
from ._annulet import __version__ as __version__
from ._async import Bucket, Client, Connecting, Lock, Locking, Scan, Session, Watch, connect
from ._calls import DELETE
from ._errors import (
    Closed,
    Conflict,
    Error,
    Internal,
    InvalidInput,
    Overloaded,
    Timeout,
    Unauthorized,
    Unavailable,
)
from ._watch import WatchEvent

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
