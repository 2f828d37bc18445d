"""Checks that the memory of the Python, Node and Swift clients levels off."""

from __future__ import annotations

import json
import os
from contextlib import ExitStack
from pathlib import Path

from compare import machine
from compare.options import add, integer, shared_parser, target_directory, words
from compare.processes import BenchError, progress, run, run_main
from compare.rows import DataSet
from compare.stores import Annulet, find_build
from compare.tables import table
from harness import ROOT

LANGUAGES = ("python", "node", "swift")
CLIENT_SECONDS_MAX = 3600
DATA = DataSet("bindings", keys=10_000, value_size=100)
# A leak of 8 bytes per operation adds 8 MB in the second half, while allocators and garbage
# collectors vary by 2 or 3 MB. A shorter run is mostly warm-up, and is not judged.
GROWTH_MB_MAX = 5
JUDGED_OPERATIONS = 2_000_000


def main() -> int:
    parser = shared_parser("make bench CASES=memory", "Checks the clients for memory leaks.")
    add(parser, "languages", words(LANGUAGES), " ".join(LANGUAGES), "packages to measure")
    add(parser, "operations", integer(10_000, 1 << 40), str(JUDGED_OPERATIONS), "of each client")
    options = parser.parse_args()
    build = find_build(options.bin_dir or target_directory() / "dist")
    with machine.work_directory(options.bench_dir) as work, ExitStack() as stack:
        nodes = Annulet(DATA, build, work, stack).nodes
        nodes.cli("bucket", "create", "async", "--mode", "lww", "--durability", "async")
        resident = {
            language: _run_client(language, nodes.profile, options.operations)
            for language in options.languages
        }
    text, has_grown = memory_report(resident, options.operations)
    print(text)
    return int(has_grown)


def memory_report(resident: dict[str, list[float]], operations: int) -> tuple[str, bool]:
    """Returns the table, and whether the memory of any process grew too much."""
    rows, has_grown = [], False
    for language, sizes in resident.items():
        # The first sample is a warm-up.
        first, second = max(sizes[1 : len(sizes) // 2]), max(sizes[len(sizes) // 2 :])
        verdict = "not judged"
        if operations >= JUDGED_OPERATIONS:
            verdict = "steady" if second - first < GROWTH_MB_MAX else "**GROWS**"
            has_grown |= second - first >= GROWTH_MB_MAX
        samples = ", ".join(f"{size:.1f}" for size in sizes)
        rows.append([language, samples, f"{first:.1f}", f"{second:.1f}", verdict])
    peaks = ("peak in the first half, MB", "peak in the second half, MB")
    return table(("client", "MB after each tenth", *peaks, "result"), rows), has_grown


def _run_client(language: str, profile: Path, operations: int) -> list[float]:
    progress(f"measuring {language}")
    env = dict(os.environ)
    command: list[object]
    if language == "python":
        command = [ROOT / "scripts/python.sh", "run", "python"]
        command.append(ROOT / "bindings/python/bench/bench.py")
    elif language == "node":
        command = ["node", "--expose-gc", ROOT / "bindings/node/bench/bench.mjs"]
    else:
        program = target_directory() / "swift/swift-bench/release/bench"
        command = [ROOT / "scripts/swift-env.sh", "run", ROOT, program]
        # Swift may run in a chroot, which shows only the source tree by default.
        if not profile.is_relative_to(ROOT):
            shown = (env.get("SWIFT_ENV_BIND"), str(profile.parent))
            env["SWIFT_ENV_BIND"] = ":".join(filter(None, shown))
    done = run([*command, profile, operations], CLIENT_SECONDS_MAX, env=env)
    lines = [line for line in done.stdout.splitlines() if line.startswith("[")]
    if not lines:
        raise BenchError(f"the {language} client printed no measurement: {done.stdout!r}")
    return [float(size) for size in json.loads(lines[-1])]


if __name__ == "__main__":
    run_main(main)
