"""Runs sustained loads on Annulet and on Kvrocks, and plots rate, disk use and memory.

Fails if a call fails or a session is lost, or if disk use or memory still grows at the end of a
full run. A missed speed target is only printed. ANNULET_BIN names the binary.
See tests/benchmarks/README.md.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from compare.processes import run_main
from harness import ROOT, Build
from nodes import MIB
from steady import plot, stores
from steady.loads import LOADS, Load
from steady.series import GROWTH_MAX, Run, growth

STORES = {"Annulet": stores.annulet, "Kvrocks": stores.kvrocks}
SESSIONS = "sessions"


def measure(name: str, nodes: int, options: argparse.Namespace) -> bool:
    """Runs one load, and returns whether it passed."""
    load = LOADS[name]
    minutes = options.minutes or load.minutes
    title = f"{nodes} node{'s' * (nodes > 1)}: {load.description}"
    print(f"{name}, {title}")
    runs = {}
    for store, start in STORES.items():
        if store.lower() in options.stores:
            runs[store] = start(Build.current(), load, nodes, round(minutes * 60))
            print(f"  {store}: {describe(load, runs[store], is_peer=store != 'Annulet')}")
    plot.write(runs, title, options.out / f"{name}-{nodes}")
    if not (run := runs.get("Annulet")):
        return True
    for figure in load.figures(run, runs.get("Kvrocks")):
        print(f"  {figure.text} (target: {figure.target}; {'met' if figure.met else 'MISSED'})")
    if run.delay_seconds:
        print(f"  requests to the first node waited {run.delay_seconds:.0f} s in all for purging")
    passed = run.errors == 0
    for what in ("disk", "memory"):
        ratio = growth([getattr(sample, what) for sample in run.samples])
        verdict = "level" if ratio <= GROWTH_MAX else "GROWING"
        is_judged = minutes >= load.minutes
        print(
            f"  {what}: {ratio:.2f} of earlier quarters ({verdict if is_judged else 'not judged'})"
        )
        passed &= ratio <= GROWTH_MAX or not is_judged
    return passed


def describe(load: Load, run: Run, is_peer: bool) -> str:
    return (
        f"{run.rate():,.0f} puts/s, worst 5 s {run.worst_share():.0%}, "
        f"space {load.space(run, is_peer):.1f} ({run.peak_disk() // MIB} MiB), "
        f"written {load.written(run):.1f}, memory {run.peak_memory() // MIB} MiB, "
        f"{run.errors} errors"
    )


def parse() -> argparse.Namespace:
    cases = [*LOADS, SESSIONS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", help=f"of {', '.join(cases)}; by default all")
    parser.add_argument("--minutes", type=float, help="of each run; by default 10 to 25")
    parser.add_argument("--nodes", type=int, nargs="+", choices=(1, 3), default=[1, 3])
    names = [name.lower() for name in STORES]
    parser.add_argument("--stores", nargs="+", choices=names, default=names)
    parser.add_argument("--out", type=Path, default=ROOT / "target/steady", help="for the results")
    group = parser.add_argument_group(f"case {SESSIONS}")
    group.add_argument("--rate", type=float, default=50, help="new sessions a second")
    group.add_argument("--ttl", type=int, default=30, help="a session's TTL, in seconds")
    group.add_argument("--grace", type=int, default=30, help="the grace period, in seconds")
    group.add_argument("--restart-every", type=int, default=120, help="in seconds")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(cases):
        parser.error(f"unknown case {unknown.pop()}; choose from {', '.join(cases)}")
    options.cases = options.cases or cases
    ranges = {
        "minutes": (1, 1440),
        "rate": (1, 5000),
        "ttl": (10, 3600),
        "grace": (10, 3600),
        "restart_every": (20, 86_400),
    }
    for name, (least, most) in ranges.items():
        value = getattr(options, name)
        if value is not None and not least <= value <= most:
            parser.error(f"--{name.replace('_', '-')} must be between {least} and {most}")
    return options


def main() -> int:
    options = parse()
    options.out.mkdir(parents=True, exist_ok=True)
    results = []
    for name in options.cases:
        if name == SESSIONS:
            # Only this case needs the Python package.
            from steady import restarts

            results.append(restarts.measure(options))
        else:
            results += [measure(name, nodes, options) for nodes in options.nodes]
    print(f"The samples and plots are in {options.out}.")
    return int(not all(results))


if __name__ == "__main__":
    run_main(main)
