"""The entry point of `make bench`."""

from __future__ import annotations

import argparse
from datetime import datetime, timezone
from pathlib import Path

from compare import chart, machine, tables
from compare.copying import run_copy
from compare.options import Settings, parse, target_directory
from compare.peers import KINDS, PeerClient, find_program, make_certificates, version_of
from compare.processes import BenchError, progress, run, run_main
from compare.results import Results
from compare.rows import Row, select
from compare.stores import find_build
from compare.suite import Programs, run_suite

BUSY_SECONDS = 1
BUSY_PERCENT_MAX = 10


def main() -> int:
    settings, options = parse()
    path = options.out_dir / "results.json"
    if options.report:
        return present(Results.load(path), path)
    rows = select(settings)
    if not rows:
        raise BenchError(f"ROWS={settings.rows!r} matches no row of the chosen SUITES and STORES")
    if options.list:
        print(*(row.name for row in rows), sep="\n")
        return 0
    return present(measure(rows, settings, options, path), path)


def measure(
    rows: list[Row], settings: Settings, options: argparse.Namespace, path: Path
) -> Results:
    with machine.work_directory(options.bench_dir) as work:
        date = datetime.now(timezone.utc).isoformat(timespec="seconds")
        results = Results(settings, date, machine.commit(), machine.describe(work))
        if options.bin_dir:
            results.notes.append("The programs came from `BIN_DIR`, and may be of another commit.")
        if options.reuse_probes and path.exists():
            earlier = Results.load(path)
            results.probes = earlier.probes
            results.notes.append(f"Probes were reused from the results of {earlier.date}.")
        programs = find_programs(options.bin_dir or target_directory() / "release", rows, results)
        rows = runnable(rows, programs, results)
        certs = make_certificates(programs.build, work)
        busy = machine.busy_percent(BUSY_SECONDS)
        for suite in settings.suites:
            if not (chosen := [row for row in rows if row.data.suite == suite]):
                continue
            if suite == "copy":
                run_copy(chosen, programs.build, work, results)
            else:
                run_suite(chosen, programs, certs, results)
            # A failure in a later suite must not lose these samples.
            results.save(path)
        busy = max(busy, machine.busy_percent(BUSY_SECONDS))
    if busy > BUSY_PERCENT_MAX:
        note = f"Other programs used {busy:.0f}% of the CPU before or after the run: repeat it."
        results.notes.append(note)
    results.save(path)
    return results


def find_programs(directory: Path, rows: list[Row], results: Results) -> Programs:
    """Finds the programs that the rows need, and records their versions or their absence."""
    build = find_build(directory)
    results.versions["annulet"] = version_of(build.binary)
    client, client_path = None, directory / "annulet-bench-peers"
    if client_path.is_file():
        client = PeerClient(client_path, "--rate" in run([client_path, "--help"]).stdout)
    peers = {}
    for store in results.settings.stores:
        if not any(row.store == store for row in rows):
            continue
        if not (program := find_program(store)):
            skip(results, f"{store}, which is not installed; `make bench-setup` installs it")
        elif not client:
            skip(results, f"{store}, because {client_path.name} is not built; it needs protoc")
        else:
            peers[store] = program
            results.versions[store] = version_of(program)
            if caveat := KINDS[store].caveat:
                results.notes.append(caveat)
    return Programs(build, client, peers)


def runnable(rows: list[Row], programs: Programs, results: Results) -> list[Row]:
    has_batch = "--batch" in programs.build.run("bench", "--help").stdout
    client = programs.peer_client
    kept = []
    for row in rows:
        if row.batch > 1 and not has_batch:
            skip(results, f"`{row.name}`, because this `annulet bench` has no `--batch`")
        elif row.store in programs.peers and client and not client.supports(row):
            skip(results, f"`{row.name}`, because this {client.path.name} is too old")
        elif row.store in ("annulet", "cp", *programs.peers):
            kept.append(row)
    if not kept:
        raise BenchError("none of the selected rows can run")
    return kept


def skip(results: Results, what: str) -> None:
    results.notes.append(f"Skipped {what}.")
    progress(results.notes[-1])


def present(results: Results, path: Path) -> int:
    """Prints the tables and draws the chart. Returns 1 if a row is invalid."""
    print(tables.report(results), flush=True)
    progress(f"\nAll samples: {path}")
    picture = path.with_name("chart.svg")
    picture.unlink(missing_ok=True)
    if svg := chart.draw(results):
        picture.write_text(svg, encoding="utf-8")
        progress(f"Chart: {picture}")
    return int(any(map(results.problems, results.samples)))


if __name__ == "__main__":
    run_main(main)
