"""The table of results, and the targets."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from calls.table import Row
from compare.tables import table
from figures import Figure

# Milliseconds, by interface, row and mode.
TARGETS_MS = {
    ("python", "multi_get 1,000 x 100 B", "lww"): 1.2,
    ("python", "scan 20,000 x 100 B", "lww"): 30,
    ("python", "scan_entries 20,000 x 100 B", "lww"): 45,
    ("python", "multi_put 1,000 x 100 B", "lww"): 15,
    ("python", "delete_prefix 20,000 x 100 B", "lww"): 150,
    ("python", "delete_prefix 20,000 x 100 B", "strong"): 437,
    ("python", "delete_prefix 20,000 x 100 B", "siblings"): 528,
    ("redis", "multi_get 100 x 100 B", "strong"): 0.5,
    ("redis", "multi_put 100 x 100 B", "strong"): 2.5,
}
# For the other modes in blocking Python, as multiples of the time in `lww`.
TARGET_MULTIPLES = {
    "multi_get 1,000 x 100 B": 1.5,
    "scan 20,000 x 100 B": 1.5,
    "scan_entries 20,000 x 100 B": 1.5,
    "multi_put 1,000 x 100 B": 2,
}
RATIO_MIN = 1 / 3


@dataclass(frozen=True)
class Result:
    """The median times of a call and of Valkey's command."""

    interface: str
    row: Row
    mode: str
    ms: float
    command: str
    valkey_ms: float

    @property
    def ratio(self) -> float:
        """Annulet's rate over Valkey's."""
        return self.valkey_ms / self.ms

    def peer_cells(self) -> tuple[str, str, str]:
        return self.command, rounded(self.valkey_ms), f"{self.ratio:.2f}"


def rounded(ms: float) -> str:
    return f"{ms:,.0f}" if ms >= 100 else f"{ms:.3g}"


def format_table(results: Sequence[Result]) -> str:
    heading = ("interface", "call", "mode", "ms", "Valkey", "its ms", "ratio")
    rows = [
        [r.interface, str(r.row), r.mode, rounded(r.ms), *r.peer_cells()]
        for r in sorted(results, key=lambda result: result.ratio)
    ]
    return table(heading, rows)


def figures(results: Sequence[Result]) -> Iterator[Figure]:
    times = {(r.interface, str(r.row), r.mode): r.ms for r in results}
    for (interface, row, mode), ms in times.items():
        text = f"{interface} {row}, {mode}: {rounded(ms)} ms"
        lww_ms = times.get((interface, row, "lww"))
        if most := TARGETS_MS.get((interface, row, mode)):
            yield Figure(text, f"at most {most} ms", ms <= most)
        elif interface == "python" and lww_ms and (most := TARGET_MULTIPLES.get(row)):
            text += f", {ms / lww_ms:.1f} times lww"
            yield Figure(text, f"at most {most} times", ms <= most * lww_ms)
    slow = sum(result.ratio < RATIO_MIN for result in results)
    text = f"{slow} of {len(results)} calls have less than a third of Valkey's rate"
    yield Figure(text, "none", not slow)
