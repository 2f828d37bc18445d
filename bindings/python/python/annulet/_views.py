"""The sessions that release 0.8.0 stored as a list, with one view for each cookie `ID.SECRET`.

Such a record stays a list. As plain fields, it would show a login to the bare ID, which is usually
the cookie from before that login.
"""

from __future__ import annotations

import time
from hashlib import sha256
from typing import Any, NamedTuple

from ._changes import Fields


class View(NamedTuple):
    fields: Fields
    # A newer cookie is in use, so this one may only read.
    is_ending: bool


def view_of(record: Any, secret: str) -> View | None:
    """What a cookie sees of a record, which can also be plain fields."""
    if not isinstance(record, list):
        return None if record is None or secret else View(record, False)
    for view in record:
        ends_at = view["ends_at"]
        if view["digest"] == _digest(secret) and (ends_at is None or time.time() < ends_at):
            shared = {name: record[-1]["fields"][name] for name in view["shared"]}
            return View(shared | view["fields"], ends_at is not None)
    return None


def with_fields(record: Any, secret: str, fields: Fields) -> Any:
    """The record after a save through this cookie."""
    if not isinstance(record, list):
        return fields
    view = {"digest": _digest(secret), "fields": fields, "shared": []}
    return [view | {"issued_at": time.time(), "ends_at": None}]


def _digest(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()
