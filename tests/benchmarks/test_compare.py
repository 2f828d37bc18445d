"""The parts of the benchmark runner that need no servers."""

from __future__ import annotations

import os
import subprocess
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

from compare import chart, counters, tables
from compare.comparisons import every_comparison, outcomes
from compare.cpu import Usage, interpolate
from compare.leaks import memory_report
from compare.options import PEERS, SUITES, Settings, parse
from compare.peers import parse_benchmark_csv
from compare.probe import connection_counts, fastest
from compare.processes import BenchError
from compare.results import Results, Sample, Spread, Tuning
from compare.rows import every_row, select
from compare.stores import sample_of, with_settings
from compare.suite import interleave
from compare.workers import Tally, summarize
from harness import Build

SETTINGS = Settings(3, 2, 256, 1000, 100, 1, [1, 4, 16], list(PEERS), list(SUITES), rows="")
OURS, THEIRS = "256 annulet put quorum", "256 valkey put always"


def results_of(ours: list[float], theirs: list[float]) -> Results:
    machine = {"cpu": "a CPU", "cores": 2, "memory_gib": 8, "file_system": "ext4"}
    samples = {
        OURS: [Sample(rate) for rate in ours],
        THEIRS: [Sample(rate, tuning=Tuning(4, 2)) for rate in theirs],
    }
    return Results(SETTINGS, "today", "abc", machine, {"valkey": "9.1.0"}, samples)


def names(settings: Settings) -> list[str]:
    return [row.name for row in select(settings)]


def test_row_names_are_unique_and_every_comparison_has_its_rows() -> None:
    every = names(SETTINGS)
    assert len(set(every)) == len(every)
    for comparison in every_comparison(SETTINGS):
        assert {comparison.ours, comparison.theirs} <= set(every)


def test_rows_are_selected_by_pattern_store_and_suite() -> None:
    assert names(replace(SETTINGS, rows="^1 .* get$", stores=["etcd"])) == ["1 etcd get"]
    assert len(names(replace(SETTINGS, suites=["large-values"], stores=[]))) == 2


def test_an_open_loop_brings_its_peak() -> None:
    chosen = names(replace(SETTINGS, rows="annulet put.*half"))
    assert chosen == [OURS, f"{OURS} at half peak"]


@pytest.mark.parametrize("callers", [1, 7, 100, 256])
def test_batches_and_pipelines_keep_the_number_in_flight(callers: int) -> None:
    for row in every_row(replace(SETTINGS, callers=callers)):
        assert row.callers % row.batch == 0
        if row.pipelined:
            assert all(row.callers % count == 0 for count in connection_counts(row, [4, 16]))


def test_every_second_round_runs_in_reverse() -> None:
    a, b = every_row(SETTINGS)[:2]
    assert list(interleave([a, b], 3)) == [a, b, b, a, a, b]


def test_a_ratio_is_taken_within_each_round() -> None:
    (outcome,) = outcomes(results_of([10, 20, 90], [10, 5, 30]))
    assert outcome.ratio == Spread(median=3, least=1, most=4)
    assert (outcome.ours, outcome.theirs) == (20, 10)


def test_a_probe_with_errors_is_never_the_fastest() -> None:
    probes = [Sample(9, problem="errors", tuning=Tuning(1)), Sample(5, tuning=Tuning(4))]
    assert fastest(probes) == Tuning(4)
    assert fastest(probes[:1]) is None


def test_a_repeated_probe_counts_with_its_lower_rate() -> None:
    threads = [Sample(rate, tuning=Tuning(4, 2)) for rate in (9, 2)]
    assert fastest([Sample(5, tuning=Tuning(4)), *threads]) == Tuning(4)


@pytest.mark.parametrize("counter", ["errors", "not_found", "unstarted"])
def test_a_row_with_a_problem_is_flagged_everywhere(counter: str) -> None:
    report = {"ops_per_second": 9, "seconds": 1, "p50_us": 1, "p99_us": 2, "operations": 9}
    results = results_of([9], [1])
    results.samples[OURS] = [sample_of(report | {"errors": 0, counter: 1})]
    text = tables.report(results)
    assert text.count("**INVALID**") == 3
    assert "invalid" in (chart.draw(results) or "")


def test_saved_results_give_the_same_report(tmp_path: Path) -> None:
    results = results_of([10, 20], [30, 70])
    results.save(tmp_path / "results.json")
    assert Results.load(tmp_path / "results.json") == results
    assert "| 0.31 | 0.29\N{EN DASH}0.33 |" in tables.report(results)
    ElementTree.fromstring(chart.draw(results) or "")
    with pytest.raises(BenchError, match="cannot read"):
        Results.load(tmp_path / "missing.json")


def test_numbers_are_rounded_to_three_digits() -> None:
    values = (27_549, 999.9, 9.996, 0.1234, 0)
    assert list(map(tables.number, values)) == ["27,500", "1,000", "10.0", "0.123", "0"]


def test_cpu_time_is_interpolated_between_readings() -> None:
    timeline = [(10.0, Usage(0, 0, 0)), (11.0, Usage(1, 2, 0)), (13.0, Usage(2, 6, 1))]
    assert interpolate(timeline, 12) == Usage(1.5, 4, 0.5)
    assert interpolate(timeline, 9) == Usage(0, 0, 0)


def test_the_output_of_valkey_benchmark_is_parsed() -> None:
    text = '"test","rps","p50_latency_ms","p99_latency_ms"\n"get x","2129.5","0.25","12"\n'
    assert parse_benchmark_csv(text) == {"ops_per_second": 2129.5, "p50_us": 250, "p99_us": 12000}
    with pytest.raises(BenchError):
        parse_benchmark_csv("Could not connect")


@pytest.mark.parametrize(
    "bad", ["--rounds=0", "--rows=(", "--stores=mysql", "--scale=x", "--node-settings=x"]
)
def test_a_bad_option_is_refused(bad: str) -> None:
    with pytest.raises(SystemExit):
        parse([bad])


def test_node_settings_become_variables_of_the_servers() -> None:
    _, options = parse(["--node-settings=limits.write_shards=2 blob_compression=none"])
    env = with_settings(Build(Path("annulet")), options.node_settings).env()
    assert env["ANNULET_SERVER_LIMITS_WRITE_SHARDS"] == "2"
    assert env["ANNULET_SERVER_BLOB_COMPRESSION"] == "none"


def test_blocking_processes_add_their_rates_and_pool_their_latencies() -> None:
    report = summarize([Tally(1, [0.25] * 4), Tally(2, [2], not_found=1)])
    assert (report["ops_per_second"], report["not_found"]) == (4.5, 1)
    assert (report["p50_us"], report["p99_us"]) == (250_000, 2_000_000)


def test_a_blocking_row_shows_its_costs_and_why_some_are_missing() -> None:
    costs = {"per_call": {"server_switches": 9}, "syscalls_error": "denied"}
    results = results_of([1], [1])
    for name in ("8 annulet put async", "8 valkey put everysec"):
        results.samples[f"{name} 1 KiB Python"] = [sample_of(summarize([Tally(1, [1])]) | costs)]
    text = tables.report(results)
    assert "| 8 | annulet put async 1 KiB Python | | | | | | 9.00 |" in text
    assert text.count("denied") == 1
    assert "async put, 8 processes" in (chart.draw(results) or "")


def test_system_calls_are_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with ExitStack() as stack:
        # Not every system mounts tracefs at boot.
        if not os.path.exists(counters.TRACEPOINT):
            mounted = subprocess.run(["mount", "-t", "tracefs", "nodev", tmp_path], check=False)
            if mounted.returncode == 0:
                stack.callback(lambda: subprocess.check_call(["umount", tmp_path]))
                event = counters.TRACEPOINT.relative_to("/sys/kernel/tracing")
                monkeypatch.setattr(counters, "TRACEPOINT", tmp_path / event)
        try:
            count = counters.system_calls([os.getpid()], stack)
        except OSError as error:
            pytest.skip(f"counting system calls needs root and tracefs: {error}")
        for _ in range(1000):
            os.getppid()
        assert 1000 <= count() < 1500


def test_growing_memory_fails_only_a_long_run() -> None:
    growing = {"node": [99.0, *range(50, 68, 2)]}
    assert memory_report(growing, 2_000_000)[1]
    assert not memory_report(growing, 200_000)[1]
