"""Background load for tests that inject failures."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from harness import wait_for


@contextmanager
def repeating(steps: Iterable[Callable[[], None]]) -> Iterator[None]:
    """Repeats each step in its own thread during the block, and then raises any step's error."""
    stop = Event()

    def repeat(step: Callable[[], None]) -> None:
        while not stop.is_set():
            step()

    steps = list(steps)
    with ThreadPoolExecutor(len(steps)) as pool:
        threads = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.result()


def await_increase(what: str, counts: Callable[[], list[int]], by: int = 1) -> None:
    """Waits until every count has increased."""
    before = counts()
    wait_for(what, lambda: all(new >= old + by for old, new in zip(before, counts(), strict=True)))
