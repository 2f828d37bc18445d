import pytest

from figures import report
from maintenance.results import Run, figures


def run(put_ms: float, sync_ms: float = 0.1, lost: int = 0) -> Run:
    return Run(10, 0, {"put": [put_ms] * 9, "sync": [sync_ms], "lost": [1] * lost, "failed": []})


def missed(*runs: Run) -> list[str]:
    return [figure.text.strip() for figure in figures("join", runs, [run(8)]) if not figure.met]


def test_the_median_run_is_judged_against_the_busy_control_and_the_disk() -> None:
    assert missed(run(5), run(16), run(500)) == []
    assert missed(run(5), run(17), run(500)) == ["put p99: 17 ms"]
    assert missed(run(150, sync_ms=80)) == []


def test_only_a_wrong_result_fails_a_benchmark(capsys: pytest.CaptureFixture[str]) -> None:
    assert not report(figures("join", [run(500)], [run(8)]))
    assert "MISSED" in capsys.readouterr().out
    assert report(figures("rest", [run(1, lost=1)], []), scale=0.1)
