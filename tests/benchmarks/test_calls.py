import random

from calls import report, table
from calls.table import ROWS, Row


def row(name: str) -> Row:
    return next(row for row in ROWS if str(row) == name)


def draw(seed: int, row: Row) -> list[table.Input]:
    rng = random.Random(seed)
    return table.draw_inputs(rng, row, table.draw_keys(rng, row.data, row.data.keys), 1)


def test_inputs_follow_the_seed_and_have_the_keys_and_sizes_of_their_row() -> None:
    for one in ROWS:
        inputs = draw(1, one)
        assert inputs == draw(1, one) != draw(2, one), one
        for call in inputs:
            assert len(set(call["keys"])) == one.keys, one
            assert all(key.startswith(call["prefix"]) for key in call["keys"]), one
            assert one.value_bytes * 3 // 4 <= call["bytes"] <= one.value_bytes, one


def test_every_target_names_a_row() -> None:
    names = {name for _, name, _ in report.TARGETS_MS} | report.TARGET_MULTIPLES.keys()
    assert names <= set(map(str, ROWS))


def test_the_worst_ratio_comes_first_and_other_modes_are_judged_against_lww() -> None:
    times = {"lww": 1.0, "strong": 1.4, "siblings": 4.0}
    gets = row("multi_get 1,000 x 100 B")
    results = [report.Result("python", gets, mode, ms, "MGET", 0.8) for mode, ms in times.items()]
    lines = report.format_table(results).splitlines()[2:]
    assert [line.split(" | ")[2] for line in lines] == ["siblings", "strong", "lww"]
    assert [figure.text for figure in report.figures(results) if not figure.met] == [
        "python multi_get 1,000 x 100 B, siblings: 4 ms, 4.0 times lww",
        "1 of 3 calls have less than a third of Valkey's rate",
    ]
