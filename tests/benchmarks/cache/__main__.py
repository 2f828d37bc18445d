"""Measures the hit ratio, the near cache, watches and compression against targets.

Fails only on a wrong result. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

from functools import partial

from cache import clients, compression, hit_ratio
from compare.processes import run_main
from figures import Case, run_cases

CASES: dict[str, Case] = {
    "hit-ratio": hit_ratio.measure,
    "near-cache": clients.near_cache,
    "watch-latency": clients.watch_latency,
    "watch-idle": clients.watch_idle,
    "compression-speed": compression.speed,
    "compression-space": compression.space,
}

if __name__ == "__main__":
    run_main(partial(run_cases, CASES, __doc__))
