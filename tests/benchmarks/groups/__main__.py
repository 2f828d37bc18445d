"""Measures ordered scans of key groups beside Valkey and etcd, against targets.

Fails only on a wrong result. ANNULET_BIN names the binary. See tests/benchmarks/README.md.
"""

from __future__ import annotations

from functools import partial

from compare.processes import run_main
from figures import Case, run_cases
from groups import cases

CASES: dict[str, Case] = {"read": cases.read, "point": cases.point, "logout": cases.logout}

if __name__ == "__main__":
    run_main(partial(run_cases, CASES, __doc__))
