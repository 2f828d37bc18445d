"""The figures of the sustained benchmark."""

from functools import partial
from pathlib import Path

import pytest

from compare.processes import BenchError
from steady import stores
from steady.loads import LOADS
from steady.series import GROWTH_MAX, Run, Sample, growth


def run_of(rates: list[int], disks: list[int]) -> Run:
    """A run with one rate and one disk size for each window of five seconds."""
    samples, puts = [Sample(0, 0, 0, 0, 0)], 0
    for rate, disk in zip(rates, disks, strict=True):
        for _ in range(5):
            puts += rate
            samples.append(Sample(len(samples), 7 * puts, disk, 0, 3 * 1024 * puts))
    return Run(samples, puts, errors=0, stall_seconds=0)


def test_a_fast_start_does_not_count_towards_the_rate() -> None:
    run = run_of([900, 400, 300, 100, 200, 200], [9 << 30, 0, 0, 0, 1 << 20, 4000 << 10])
    assert run.rate() == pytest.approx(200)
    assert run.worst_share() == pytest.approx(100 / 240)
    assert LOADS["ttl"].space(run) == pytest.approx(2)
    assert LOADS["ttl"].written(run) == pytest.approx(3)
    missed = [figure.text for figure in LOADS["ttl"].figures(run, run) if not figure.met]
    assert missed == ["rate: 1.00 of Kvrocks", "worst 5 s: 42%"]


def test_a_sawtooth_is_level_and_steady_growth_is_not() -> None:
    assert growth([100 + 10 * (second % 10) for second in range(600)]) <= GROWTH_MAX
    assert growth(range(600)) > GROWTH_MAX
    for early_peak in ([200, 100, 100, 130], [100, 200, 100, 130]):
        assert growth(early_peak) > GROWTH_MAX


class Clock:
    now = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> float:
        self.now += seconds
        return self.now


def test_a_slow_sampler_ends_with_the_load(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    clock = Clock()
    monkeypatch.setattr(stores, "time", clock)
    monkeypatch.setattr(stores, "process_field", lambda *_: 0)
    for cost, count in [(0.1, 61), (1.5, 31)]:
        samples = stores.sample(60, partial(clock.sleep, cost), [0], [tmp_path])
        assert len(samples) == count
        assert samples[-1].seconds == pytest.approx(60 + cost)
    with pytest.raises(BenchError, match="too busy"):
        stores.sample(60, partial(clock.sleep, 5), [0], [tmp_path])
