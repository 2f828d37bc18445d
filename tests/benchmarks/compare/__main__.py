"""The entry point of `make bench`."""

from __future__ import annotations

import argparse
from dataclasses import replace
from datetime import datetime, timezone
from pathlib import Path

from compare import chart, machine, tables
from compare.blocking import client_versions
from compare.options import Settings, parse, target_directory
from compare.peers import KINDS, PeerClient, find_program, make_certificates, version_of
from compare.processes import BenchError, progress, run, run_main
from compare.results import Results
from compare.rows import Row, select
from compare.stores import find_build, with_settings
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
        raise BenchError(f"ROWS={settings.rows!r} matches no row of the chosen CASES and STORES")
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
        for name, value in options.node_settings.items():
            results.notes.append(f"Annulet's nodes ran with `{name} = {value}`.")
        programs = find_programs(options, rows, results)
        rows = runnable(importable(rows, programs, results), programs, results)
        certs = make_certificates(programs.build, work)
        busy = machine.busy_percent(BUSY_SECONDS)
        for suite in settings.suites:
            if not (chosen := [row for row in rows if row.data.suite == suite]):
                continue
            run_suite(chosen, programs, certs, results)
            # A failure in a later suite must not lose these samples.
            results.save(path)
        busy = max(busy, machine.busy_percent(BUSY_SECONDS))
    if busy > BUSY_PERCENT_MAX:
        note = f"Other programs used {busy:.0f}% of the CPU before or after the run: repeat it."
        results.notes.append(note)
    results.save(path)
    return results


def find_programs(options: argparse.Namespace, rows: list[Row], results: Results) -> Programs:
    """Finds the programs that the rows need, and records their versions or their absence."""
    directory = options.bin_dir or target_directory() / "dist"
    build = replace(find_build(directory), python=options.package_dir)
    build = with_settings(build, options.node_settings)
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
        else:
            peers[store] = program
            results.versions[store] = version_of(program)
            if caveat := KINDS[store].caveat:
                results.notes.append(caveat)
    return Programs(build, client, peers)


def importable(rows: list[Row], programs: Programs, results: Results) -> list[Row]:
    """Drops the blocking rows of a store whose Python packages are missing."""
    for store in sorted({row.store for row in rows if row.is_blocking}):
        try:
            results.versions |= client_versions(store, programs.build)
        except BenchError as error:
            remedy = "check PACKAGE_DIR" if store == "annulet" else "run `make bench-redis-py`"
            skip(results, f"the Python rows of {store} ({str(error).splitlines()[-1]}); {remedy}")
            rows = [row for row in rows if not (row.is_blocking and row.store == store)]
    return rows


def runnable(rows: list[Row], programs: Programs, results: Results) -> list[Row]:
    has_batch = "--batch" in programs.build.run("bench", "--help").stdout
    client = programs.peer_client
    kept = []
    for row in rows:
        if row.batch > 1 and not has_batch:
            skip(results, f"`{row.name}`, because this `annulet bench` has no `--batch`")
        elif row.store in programs.peers and not client and not row.is_blocking:
            reason = "annulet-bench-peers is not built; it needs protoc"
            skip(results, f"the Rust rows of {row.store}, because {reason}")
        elif row.store in programs.peers and client and not client.supports(row):
            skip(results, f"`{row.name}`, because this {client.path.name} is too old")
        elif row.store in ("annulet", *programs.peers):
            kept.append(row)
    if not kept:
        raise BenchError("none of the selected rows can run")
    return kept


def skip(results: Results, what: str) -> None:
    if (note := f"Skipped {what}.") not in results.notes:
        results.notes.append(note)
        progress(note)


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
