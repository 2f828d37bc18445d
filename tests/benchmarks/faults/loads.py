"""Runs each kind of call on a new cluster, before and during a fault."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from compare.peers import flags
from compare.processes import run
from compare.rows import DataSet
from compare.stores import WARMUP_MS, Annulet, Report, parse_report
from delays import Delays
from faults.injection import FAULTS, FAULTY, Network, Victim
from faults.results import CALLS, PACED, Call, Run
from harness import Build

KEYS = 10_000
VALUE_BYTES = 1024
ZONES = ("a", "b", "c")
RATE_SECONDS = 3
CALLERS = 32
BATCH_CALLERS = 4
# There are enough callers that a stall of a second delays no other call.
PACED_LOAD: dict[str, object] = {"rate": 200, "processes": 4, "concurrency": 200}
PACED_WARMUP_SECONDS = 2
# The measured time before the fault, which also allows for the start of the clients, and after.
LEAD_SECONDS = 3
PACED_SECONDS = 10


class FaultyAnnulet(Annulet):
    def __init__(self, data: DataSet, build: Build, work: Path, stack: ExitStack) -> None:
        super().__init__(data, build, work, stack)
        self.env = build.env(self.nodes.profile)
        self.delays = Delays(self.nodes.root)
        self.nodes.stop(FAULTY)
        self.nodes.start(FAULTY, build=self.delays.attach(build))
        for mode in ("strong", "siblings"):
            self.nodes.cli("bucket", "create", mode, "--mode", mode)
        for bucket in ("default", "strong", "siblings"):
            self.bench(Call(bucket, "get"), "--warmup", 0, "--seconds", "10ms")
        if data.zones:
            with self.nodes.profile.open("a") as profile:
                profile.write(f'zone = "{data.zones[FAULTY - 1]}"\n')

    def bench(self, call: Call, *more: object) -> Report:
        command = self._command(*flags(vars(call)), "--keys", self.data.keys, *more)
        return parse_report(run(command, env=self.env))

    def rates(self, seconds: float) -> dict[str, Report]:
        options = ["--no-load", "--warmup", f"{WARMUP_MS}ms", "--seconds", seconds, "--concurrency"]
        return {
            name: self.bench(call, *options, CALLERS if call.batch == 1 else BATCH_CALLERS)
            for name, call in CALLS.items()
        }


def measure(
    build: Build, work: Path, network: Network, fault: str, nodes: int, in_zone: bool, scale: float
) -> Run:
    keys = round(KEYS * min(max(scale, 0.1), 1))
    data = DataSet("faults", keys, VALUE_BYTES, nodes, zones=ZONES if in_zone else ())
    seconds = LEAD_SECONDS + PACED_SECONDS * scale
    pace = flags(PACED_LOAD | {"warmup": PACED_WARMUP_SECONDS, "seconds": seconds})
    with ExitStack() as stack:
        store = FaultyAnnulet(data, build, work, stack)
        store.settle()
        healthy = store.rates(RATE_SECONDS * scale)
        store.settle()
        with ThreadPoolExecutor(len(PACED)) as pool:
            loads = [pool.submit(store.bench, CALLS[name], "--no-load", *pace) for name in PACED]
            time.sleep(PACED_WARMUP_SECONDS + LEAD_SECONDS)
            onset = time.monotonic()
            stack.enter_context(FAULTS[fault](Victim(store.nodes, store.delays, network)))
        covers_onset = time.monotonic() - seconds <= onset
        paced = {name: load.result() for name, load in zip(PACED, loads, strict=True)}
        return Run(healthy, store.rates(RATE_SECONDS * scale), paced, covers_onset)
