import pytest

from compare.processes import BenchError
from faults import results, writer
from faults.writer import PutFailed, Wait
from figures import report

HEALTHY: dict[str, object] = {
    "ops_per_second": 1000,
    "operations": 3000,
    "seconds": 3,
    "errors": 0,
    "not_found": 0,
    "p50_us": 500,
    "p99_us": 2000,
    "max_us": 5000,
}


def run(call: str = "put", **changes: object) -> results.Run:
    healthy = dict.fromkeys(results.CALLS, HEALTHY)
    faulty = healthy | {call: HEALTHY | changes}
    return results.Run(healthy, faulty, {name: faulty[name] for name in results.PACED})


def missed(fault: str, *runs: results.Run) -> list[str]:
    return [figure.text.strip() for figure in results.figures(fault, runs) if not figure.met]


def test_the_median_share_is_judged_by_the_target_of_its_fault_and_call() -> None:
    runs = [run(ops_per_second=rate) for rate in (100, 850, 1000)]
    assert missed("frozen", *runs) == []
    assert missed("killed", *runs) == ["put: 0.85 of the healthy rate"]
    slow_siblings = run("siblings put", ops_per_second=400, p99_us=80_000)
    assert missed("lossy", slow_siblings) == []
    assert missed("late", slow_siblings) == ["siblings put: 0.40 of the healthy rate"]


def test_latency_is_judged_by_the_p99_and_in_the_own_zone_also_by_the_median_get() -> None:
    assert missed("silent", run("strong put", p99_us=22_000)) == ["strong put p99: 22.0 ms"]
    assert missed("late", run("get", p50_us=1500)) == []
    assert missed("own-zone", run("get", p50_us=1500)) == ["get p50: 1.5 ms"]


def test_a_failure_in_one_round_is_reported_and_a_lost_key_is_wrong() -> None:
    failed = run("batched put", errors=2, first_errors="timeout")
    assert missed("healthy", run(), run(), failed) == ["batched put, faulty: 2 errors (timeout)"]
    assert not report(results.figures("killed", [failed]))
    assert report(results.figures("killed", [run("get", not_found=1)]), scale=0.1)


def write(attempts: list[tuple[int, str | None]]) -> tuple[Wait, list[str]]:
    """Writes for 10 s. Each attempt has its duration, and perhaps the reason of its failure."""
    now, keys = 0, []

    def put(key: str) -> None:
        nonlocal now
        seconds, reason = attempts.pop(0)
        now += seconds
        keys.append(key)
        if reason:
            raise PutFailed(reason)

    return writer.write(put, "k", 10, lambda: now), keys


def test_a_wait_includes_every_attempt_of_a_put_even_past_the_end() -> None:
    wait, keys = write([(5, None), (4, "refused"), (4, "timed out"), (1, None)])
    assert wait == Wait(9, ["refused", "timed out"])
    assert keys == ["k0", "k1", "k1", "k1"]


def test_the_writer_gives_up_on_a_store_that_does_not_recover() -> None:
    with pytest.raises(BenchError, match="refused"):
        write([(50, "refused")] * 3)


def test_the_worst_node_of_each_round_counts() -> None:
    rounds = [[Wait(0.002, []), Wait(seconds, [])] for seconds in (0.25, 0.001, 0.004)]
    assert writer.describe(rounds) == "4 ms (2 to 250)"
    assert writer.describe([[Wait(2, ["refused"] * 2)]]).endswith(
        "2 attempts failed, first: refused"
    )
