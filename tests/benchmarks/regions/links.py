"""Scenarios on thin and lossy links between `eu` and `us`, for the benchmark and the tests."""

from __future__ import annotations

import time
from dataclasses import dataclass

from regions import clients
from regions.clients import PATIENCE, await_keys, fill, names
from regions.sites import Sites

VALUE = 10 << 10
# 10 Mbit/s.
THIN = 1_250_000
# A region has caught up when the oldest waiting write is younger than this.
CAUGHT_UP_MS = 2_000


@dataclass(frozen=True)
class CatchUp:
    # From the end of the cut.
    seconds: float
    # The bytes towards `us` in the whole run, relative to those of the values.
    crossings: float


def catch_up(cluster: Sites, cut_seconds: float) -> CatchUp:
    """Cuts a thin link, while a client writes at half of its rate."""
    cluster.wan.rate, before, stop = THIN, cluster.wan.bytes_on["eu", "us"], cluster.root / "stop"
    writer = cluster.submit("eu", clients.put_at_rate, VALUE, THIN / 2, stop)
    try:
        cluster.submit("us", await_keys, ["k-0"]).result()
        cluster.wan.cut_off = "us"
        time.sleep(cut_seconds)
        cluster.wan.cut_off, healed = None, time.monotonic()
        while (lag_ms := lag_to(cluster, "us")) is None or lag_ms > CAUGHT_UP_MS:
            assert time.monotonic() < healed + PATIENCE, f"the lag is still {lag_ms} ms"
            time.sleep(2)
        seconds = time.monotonic() - healed
    finally:
        stop.touch()
    count = writer.result()
    cluster.submit("us", await_keys, names("k", count)).result()
    return CatchUp(seconds, (cluster.wan.bytes_on["eu", "us"] - before) / (count * VALUE))


def lag_to(cluster: Sites, region: str) -> int | None:
    lags: list[int | None] = [
        one["lag_ms"] for one in cluster.status()["forwarding"] if one["region"] == region
    ]
    return lags[0]


def large_value(cluster: Sites, size: int) -> tuple[float, float]:
    """Writes a large value and then small ones, at 2% packet loss.

    Returns the seconds until the other region has the large one, and all the small ones.
    """
    cluster.wan.loss = 0.02
    cluster.submit("eu", fill, ["large"], size).result()
    start, small = time.monotonic(), names("small", 300)
    readers = [cluster.submit("us", await_keys, keys) for keys in (["large"], small)]
    cluster.submit("eu", fill, small, 100).result()
    large_at, small_at = (reader.result() for reader in readers)
    return large_at - start, small_at - start
