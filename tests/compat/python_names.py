"""Prints the public names of the importable `annulet` package, one per line."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any

import annulet

# The special methods that `with`, `for` and `await` need.
PROTOCOLS = {
    f"__{name}__"
    for name in ["enter", "exit", "aenter", "aexit", "iter", "next", "aiter", "anext", "await"]
}


def parameters(path: str, function: Any) -> Iterator[str]:
    """Positional parameters are listed with their position, optional ones a second time."""
    named = [p for p in inspect.signature(function).parameters.values() if p.name != "self"]
    for position, parameter in enumerate(named):
        yield f"{path}({parameter.name})"
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{path}({parameter.name}) at {position}"
        if parameter.default is not parameter.empty:
            yield f"{path}({parameter.name}) optional"


def members(path: str, item: type) -> Iterator[str]:
    if issubclass(item, annulet.Error):
        yield from (f"{path} is {base.__name__}" for base in item.__mro__[1:-3])
        error = item("message")
        own = set(dir(error)) - set(dir(OSError()))
        yield from (f"{path}.{name}" for name in own if not name.startswith("_"))
        return
    for name in dir(item):
        if name in PROTOCOLS:
            yield f"{path}.{name}"
        elif not name.startswith("_"):
            yield f"{path}.{name}"
            if inspect.isroutine(member := getattr(item, name)):
                yield from parameters(f"{path}.{name}", member)


def names(module: Any) -> Iterator[str]:
    for name in module.__all__:
        path, item = f"{module.__name__}.{name}", getattr(module, name)
        yield path
        if inspect.ismodule(item):
            yield from names(item)
        elif inspect.isclass(item):
            yield from members(path, item)
        elif inspect.isroutine(item):
            yield from parameters(path, item)


if __name__ == "__main__":
    print("\n".join(names(annulet)))
