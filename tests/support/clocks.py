"""Processes whose wall clock a test can step. Their monotonic clocks stay true. Linux only."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from harness import COMPAT, NODES, Build, Cluster, execute, substitute, wait_for

HEARTBEATS = 'annulet_requests_total{endpoint="hello",status="200"}'


def compile_shim(directory: Path) -> Path:
    pattern = "faketime/libfaketimeMT.so.1"
    found = [*Path("/usr/lib").glob(f"*/{pattern}"), *Path("/usr").glob(f"lib*/{pattern}")]
    assert found, "libfaketime is not installed: run `make setup TIER=long`"
    shim = directory / "wall_clock.so"
    options = ["-shared", "-fPIC", "-Wall", "-Werror", f'-DLIBFAKETIME="{found[0]}"']
    execute(["cc", *options, "-o", str(shim), str(COMPAT / "wall_clock.c")])
    return shim


@dataclass(frozen=True)
class Clock:
    """A wall clock, stored in a file as its offset from the true time."""

    path: Path

    def set(self, offset_s: float) -> None:
        # Replaced atomically, because processes read the file whenever they read the time.
        draft = self.path.with_suffix(".draft")
        draft.write_text(f"{offset_s:+}\n")
        draft.replace(self.path)

    def attach(self, build: Build, shim: Path) -> Build:
        """Returns a build whose processes run on this clock."""
        variables = {
            "LD_PRELOAD": str(shim),
            "FAKETIME_TIMESTAMP_FILE": str(self.path),
            "FAKETIME_NO_CACHE": "1",
        }
        return replace(build, variables=tuple(variables.items()))


class ClockCluster(Cluster):
    """Three nodes with a clock each, and with frequent heartbeats and anti-entropy."""

    def __init__(self, build: Build, root: Path, shim: Path) -> None:
        super().__init__(build, root)
        self.shim = shim
        self.clocks = {node: Clock(root / f"clock-{node}") for node in NODES}
        self.set_clocks(0, *NODES)
        self.add_limits("hello_ms = 300\nrepair_ms = 200")

    def add_limits(self, lines: str) -> None:
        for node in NODES:
            substitute(self.config(node), r"\[limits\]", f"[limits]\n{lines}")

    def launch(self, node: int, build: Build) -> None:
        super().launch(node, self.clocks[node].attach(build, self.shim))

    def set_clocks(self, offset_s: int, *nodes: int) -> None:
        for node in nodes:
            self.clocks[node].set(offset_s)

    def metrics(self, name: str) -> list[float]:
        return [self.metric(node, name) for node in NODES]

    def skew(self, node: int, offset_s: int) -> None:
        """Steps one clock, and waits until its node has measured the error."""
        self.set_clocks(offset_s, node)
        wait_for(
            f"node {node} to distrust its clock",
            lambda: (
                abs(self.metric(node, "annulet_clock_offset_ms") / 1000 + offset_s) < 1
                and self.metrics("annulet_clock_trusted") == [other != node for other in NODES]
            ),
        )

    def step_all(self, offset_s: int) -> None:
        self.set_clocks(offset_s, *NODES)
        self.await_agreement()

    def await_agreement(self) -> None:
        """Waits for three more rounds of heartbeats, and until every node trusts its clock."""
        goals = {node: self.metric(node, HEARTBEATS) + 3 * (len(NODES) - 1) for node in NODES}
        wait_for("heartbeats", lambda: all(self.metric(n, HEARTBEATS) >= goals[n] for n in NODES))
        wait_for("trusted clocks", lambda: all(self.metrics("annulet_clock_trusted")))
