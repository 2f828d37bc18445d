"""The exceptions: one subclass of `Error` for each kind of error."""

from __future__ import annotations

from typing import Any, Literal


class Error(Exception):
    """The base class of the client's errors. Match on the subclass, not on the message.

    - `outcome`: for a write, `"not_applied"` if it never will take effect, or `"unknown"` if it may
      have. `None` for other calls.
    - `retryable`: whether the same call may succeed later. It is false for a write with an unknown
      outcome in a strong bucket: call `Bucket.resolve` first.
    - `op_id`: the id of such a write, for `Bucket.resolve`.
    - `reason`: the cause, such as `"quota"`, `"node_full"` or `"out_of_scope"`, or `None`.
    - `results`: if keys of a multi-key call have failed, the result or error of each key.
    """

    results: list[Any] | None = None

    def __init__(
        self,
        message: str,
        *,
        outcome: Literal["not_applied", "unknown"] | None = None,
        retryable: bool = False,
        op_id: str | None = None,
        reason: str | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.outcome = outcome
        self.retryable = retryable
        self.op_id = op_id
        self.reason = reason

    @property
    def kind(self) -> str:
        """The name of the error's kind, which is the same in every language."""
        for base in type(self).__mro__:
            if Error in base.__bases__:
                return base.__name__
        return "Internal"

    def __str__(self) -> str:
        if self.outcome is None:
            return self.message
        return f"{self.message} (outcome {self.outcome})"

    def __reduce__(self) -> tuple[object, ...]:
        fields = (type(self), self.message, self.outcome, self.retryable, self.op_id)
        # The state holds notes, and attributes that the application added.
        return _again, fields, vars(self)


def _again(
    kind: type[Error],
    message: str,
    outcome: Literal["not_applied", "unknown"] | None,
    retryable: bool,
    op_id: str | None,
) -> Error:
    """Rebuilds a pickled error. Existing pickles refer to this function by name."""
    return kind(message, outcome=outcome, retryable=retryable, op_id=op_id)


class InvalidInput(Error, ValueError):
    """An argument is invalid, or the bucket does not exist. Fix the request."""


class Conflict(Error):
    """A condition failed, or a lock is taken or lost. Read again, then decide whether to retry."""


class Unavailable(Error):
    """Too few replicas are reachable. Retry later or, except in a strong bucket, at a lower
    level."""


class Timeout(Error, TimeoutError):
    """The deadline passed. If `retryable`, retry or allow more time.

    A write may have been applied: see `outcome`.
    """


class Overloaded(Error):
    """A queue, quota or disk is full. Retry with backoff, or free space."""


class Unauthorized(Error):
    """The client's certificate was refused, or lacks permission for the call."""


class Closed(Error):
    """The client was closed, or inherited through a fork. Connect a new client."""


class Internal(Error):
    """A bug in Annulet. Please report it."""
