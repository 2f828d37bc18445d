"""The results as Markdown."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from compare.comparisons import Outcome, outcomes
from compare.results import Results, Spread
from compare.rows import Row, every_row

ROW_COLUMNS = (
    *("in flight", "operation", "connections", "per second", "range"),
    *("p50 ms", "p99 ms", "p99.9 ms", "client CPU µs", "server CPU µs", "writer CPU µs"),
)
COST_COLUMNS = {
    f"{side}_{figure}": f"{side} {name}"
    for figure, name in [
        ("cpu_us", "CPU µs"),
        ("syscalls", "system calls"),
        ("switches", "context switches"),
    ]
    for side in ("client", "server")
}
COMPARISON_COLUMNS = ("workload", "peer", "Annulet", "peer's figure", "ratio", "range")
# The divisor and the unit of each figure that is compared.
UNITS = {"rate": (1, "/s"), "p99_us": (1000, " ms")}
STORE_NAMES = {"annulet": "Annulet", "valkey": "Valkey", "kvrocks": "Kvrocks"}


def report(results: Results) -> str:
    rows = [row for row in every_row(results.settings) if row.name in results.samples]
    parts = [_heading(results), table(ROW_COLUMNS, (_row(row, results) for row in rows))]
    if any(sample.cpu_estimated for samples in results.samples.values() for sample in samples):
        parts.append("CPU times with ≈ are estimated from readings taken during the run.")
    if costs := [_costs(row, results) for row in rows if row.is_blocking]:
        parts.append("Costs per blocking call, with the servers' summed over all nodes:")
        parts.append(table(("processes", "operation", *COST_COLUMNS.values()), costs))
    if compared := outcomes(results):
        parts.append(table(COMPARISON_COLUMNS, map(_comparison, compared)))
    parts.append("\n".join(_footnotes(results)))
    return "\n\n".join(filter(None, parts))


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)

    return "\n".join([line(columns), "|---" * len(columns) + "|", *map(line, rows)])


def number(value: float, digits: int = 3) -> str:
    """Rounds to significant digits, and to three decimal places at most."""
    if abs(value) < 0.0005:
        return "0"
    value = float(f"{value:.{digits}g}")
    decimals = digits - 1 - math.floor(math.log10(abs(value)))
    return f"{value:,.{min(3, max(0, decimals))}f}"


def ratio(value: float) -> str:
    return f"{value:.2f}" if value < 10 else f"{value:.1f}"


def span(spread: Spread) -> str:
    return f"{number(spread.least)}\N{EN DASH}{number(spread.most)}"


def _heading(results: Results) -> str:
    settings, machine = results.settings, results.machine
    versions = (f"{STORE_NAMES.get(name, name)} {v}" for name, v in results.versions.items())
    return (
        f"Commit `{results.commit}` on {machine['cores']} cores ({machine['cpu']}) with "
        f"{machine['memory_gib']} GiB and {machine['file_system']}: {', '.join(versions)}.\n"
        f"Figures are medians of the rounds (`ROUNDS={settings.rounds} "
        f"SECONDS={settings.seconds}`), with {settings.keys:,} keys and "
        f"{settings.value_size:,}-byte values unless stated.\n"
        "CPU time is per operation, and that of the servers and writer threads is summed over "
        "all nodes."
    )


def _row(row: Row, results: Results) -> list[str]:
    def median(figure: str, divisor: int, digits: int, prefix: str = "") -> str:
        spread = results.spread(row.name, figure)
        return prefix + number(spread.median / divisor, digits) if spread else ""

    samples = results.samples[row.name]
    connections = ""
    if tuning := samples[0].tuning:
        connections = f"{tuning.connections}"
        connections += f" ({tuning.threads} threads)" if tuning.threads else ""
    rate = results.spread(row.name, "rate")
    estimated = "≈" if any(sample.cpu_estimated for sample in samples) else ""
    return [
        str(row.callers),
        f"{row.store} {row.operation}" + (" **INVALID**" if results.problems(row.name) else ""),
        connections,
        number(rate.median) if rate else "",
        span(rate) if rate else "",
        *(median(figure, 1000, 2) for figure in ("p50_us", "p99_us", "p999_us")),
        *(median(f"{part}_cpu_us", 1, 3, estimated) for part in ("client", "server", "writer")),
    ]


def _costs(row: Row, results: Results) -> list[str]:
    spreads = (results.spread(row.name, figure) for figure in COST_COLUMNS)
    cells = (number(spread.median) if spread else "" for spread in spreads)
    return [str(row.callers), f"{row.store} {row.operation}", *cells]


def _comparison(outcome: Outcome) -> list[str]:
    comparison, spread = outcome.comparison, outcome.ratio
    divisor, unit = UNITS[comparison.figure]
    return [
        comparison.workload + ("" if outcome.is_valid else " **INVALID**"),
        comparison.peer + (", pipelined" if comparison.theirs.endswith("pipelined") else ""),
        *(number(figure / divisor) + unit for figure in (outcome.ours, outcome.theirs)),
        ratio(spread.median),
        f"{ratio(spread.least)}\N{EN DASH}{ratio(spread.most)}",
    ]


def _footnotes(results: Results) -> Iterable[str]:
    if results.resident_mib:
        sizes = (f"{name} {mib:.0f} MiB" for name, mib in results.resident_mib.items())
        yield f"Annulet's resident memory: {', '.join(sizes)}."
    if results.idle_cpu_percent:
        shares = (f"{name} {share:.1f}%" for name, share in results.idle_cpu_percent.items())
        yield f"Share of one core that each idle cluster uses: {', '.join(shares)}."
    reports = [sample.report for samples in results.samples.values() for sample in samples]
    for error in sorted({each["syscalls_error"] for each in reports if "syscalls_error" in each}):
        yield f"System calls were not counted, which needs root and tracefs: {error}."
    yield from results.notes
    for name in results.samples:
        for problem in results.problems(name):
            yield f"**INVALID** `{name}`, {' '.join(problem.split())}"
