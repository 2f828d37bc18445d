"""Marks the methods that return coroutines, so that `unittest.mock` makes their mocks awaitable.

An `async def` wrapper would cost a frame per call, and would check and copy the arguments only when
it is awaited.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FunctionType
from typing import Any, TypeVar

if sys.version_info >= (3, 12):
    from inspect import markcoroutinefunction as _mark
else:
    from asyncio import coroutines

    def _mark(function: Any) -> Any:
        # These versions have no public marker. `asyncio.iscoroutinefunction` reads this one.
        function._is_coroutine = vars(coroutines)["_is_coroutine"]
        return function


_Class = TypeVar("_Class", bound=type)


def coroutine_methods(*names: str) -> Callable[[_Class], _Class]:
    """Gives a class marked copies of inherited methods. The blocking client keeps the originals."""

    def decorate(kind: _Class) -> _Class:
        for name in names:
            setattr(kind, name, _mark(_copy(getattr(kind, name))))
        return kind

    return decorate


def _copy(function: FunctionType) -> FunctionType:
    copy = FunctionType(
        function.__code__, function.__globals__, None, function.__defaults__, function.__closure__
    )
    copy.__kwdefaults__ = function.__kwdefaults__
    copy.__annotations__ = function.__annotations__
    copy.__qualname__ = function.__qualname__
    return copy
