"""Measures data that is much larger than the cache against targets, partly beside Kvrocks.

Fails only on a wrong result. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

from functools import partial

from cold import node, rates
from compare.processes import run_main
from figures import Case, run_cases

CASES: dict[str, Case] = {
    "small": partial(rates.measure, value_bytes=1 << 10, loads=rates.SMALL),
    "large": partial(rates.measure, value_bytes=100 << 10, loads=rates.LARGE),
    "node": node.single,
    "recovery": node.recovery,
    "buckets": node.buckets,
}

if __name__ == "__main__":
    run_main(partial(run_cases, CASES, __doc__))
