"""Makes results reach an event loop together."""

from __future__ import annotations

import time

import annulet


def keep_until_read(client: annulet.Client, count: int) -> None:
    """Keeps the event loop from looking at results until so many reads are over."""
    ends = time.monotonic() + 60
    while client.statistics()["reads"] < count:
        assert time.monotonic() < ends
        time.sleep(0.001)
