"""Runs a session store on three nodes, restarts one at intervals, and plots disk use and latency.

Fails if an ended session returns, a live one is lost, or disk use grows in the second half.
"""

from __future__ import annotations

import argparse
import asyncio
import csv
import http.client
import itertools
import math
import statistics
import time
from contextlib import suppress

import annulet
from matplotlib.figure import Figure

from harness import NODES, Build
from nodes import MIB, Nodes, cluster
from steady.plot import save
from steady.series import GROWTH_MAX, growth
from steady.sessions import Load

RESTARTED = 3
DOWN_SECONDS = 10
SAMPLE_SECONDS = 5
PERCENTILES = {"p50": 0.5, "p99": 0.99, "max": 1.0}
METRICS = ("purged_records_total", "repair_records_total", "repair_lag_seconds", "store_keys")
# A shorter run has too few compactions in a quarter to judge that.
JUDGED_MINUTES = 20
VIOLATIONS_SHOWN = 20

Sample = dict[str, float]


class Soak:
    """One run."""

    def __init__(self, nodes: Nodes, load: Load, options: argparse.Namespace) -> None:
        self.nodes = nodes
        self.load = load
        self.options = options
        self.minutes = options.minutes or JUDGED_MINUTES
        self.began = time.monotonic()
        self.samples: list[Sample] = []
        self.latencies: list[float] = []
        # When the node was stopped, and by which signal.
        self.restarts: list[tuple[float, str]] = []

    async def run(self) -> None:
        load = asyncio.create_task(self.load.run(self.options.rate))
        sampling = asyncio.create_task(self._sample())
        seconds, interval = self.minutes * 60, self.options.restart_every
        for number in range(1, math.ceil(seconds / interval)):
            await self._sleep_until(number * interval)
            await self.load.audit()
            if self.load.violations:
                break
            await self._restart("SIGTERM" if number % 2 else "SIGKILL")
        else:
            await self._sleep_until(seconds)
            await self.load.audit()
        for task in (load, sampling):
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    def _elapsed(self) -> float:
        return time.monotonic() - self.began

    async def _sleep_until(self, seconds: float) -> None:
        await asyncio.sleep(seconds - self._elapsed())

    async def _restart(self, signal: str) -> None:
        print(f"{self._elapsed():5.0f} s: {signal} to node {RESTARTED}", flush=True)
        self.restarts.append((self._elapsed(), signal))
        stop = self.nodes.stop if signal == "SIGTERM" else self.nodes.kill
        await asyncio.to_thread(stop, RESTARTED)
        await asyncio.sleep(DOWN_SECONDS)
        await asyncio.to_thread(self.nodes.start, RESTARTED)

    async def _sample(self) -> None:
        columns = ["seconds", "operations", "errors", *(f"{name}_ms" for name in PERCENTILES)]
        names = ("file_bytes", "allocated_bytes", *METRICS)
        columns += [f"node{node}_{name}" for name in names for node in NODES]
        with (self.options.out / "sessions.csv").open("w", newline="", buffering=1) as file:
            writer = csv.DictWriter(file, columns)
            writer.writeheader()
            for number in itertools.count(1):
                await self._sleep_until(number * SAMPLE_SECONDS)
                latencies, self.load.latencies = self.load.latencies, []
                self.latencies += latencies
                sample: Sample = {
                    "seconds": round(self._elapsed()),
                    "operations": len(latencies),
                    "errors": self.load.counts["errors"],
                }
                sample |= percentiles_ms(latencies) | await asyncio.to_thread(self._measure)
                self.samples.append(sample)
                writer.writerow(sample)

    def _measure(self) -> Sample:
        sample: Sample = {}
        for node in NODES:
            disk = self.nodes.disk(node)
            sample[f"node{node}_file_bytes"] = disk.files
            sample[f"node{node}_allocated_bytes"] = disk.allocated
            # The node may be down.
            with suppress(OSError, http.client.HTTPException):
                metrics = self.nodes.metrics(node)
                sample |= {f"node{node}_{name}": metrics[name] for name in METRICS}
        return sample

    def plot(self) -> None:
        figure = Figure(figsize=(8, 5.5), layout="constrained")
        disk, latency = figure.subplots(2, sharex=True)
        minutes = [sample["seconds"] / 60 for sample in self.samples]
        for node in NODES:
            sizes = [sample[f"node{node}_file_bytes"] / MIB for sample in self.samples]
            disk.plot(minutes, sizes, label=f"node {node}", linewidth=1)
        for name in PERCENTILES:
            times = [sample[f"{name}_ms"] for sample in self.samples]
            latency.plot(minutes, times, label=name, linewidth=1)
        for axes in (disk, latency):
            axes.legend(loc="upper left", ncols=3)
            for seconds, signal in self.restarts:
                style = ":" if signal == "SIGTERM" else "--"
                axes.axvline(seconds / 60, color="grey", linestyle=style, linewidth=0.7)
        title = f"Node {RESTARTED} is restarted by SIGTERM (dotted) and SIGKILL (dashed)"
        disk.set(title=title, ylabel="data directory, MiB", ylim=(0, disk.get_ylim()[1] * 1.15))
        latency.set(xlabel="minutes", ylabel="latency, ms", yscale="log")
        latency.yaxis.set_major_formatter("{x:g}")
        save(figure, self.options.out / "sessions.svg")

    def report(self) -> bool:
        """Prints the results, and returns whether the run passed."""
        counts, violations = self.load.counts, self.load.violations
        kinds = ("puts", "gets", "renewals", "deletes", "errors", "audits")
        print(", ".join(f"{counts[kind]:,} {kind}" for kind in kinds))
        print(", ".join(f"{name} {ms}" for name, ms in percentiles_ms(self.latencies).items()))
        if violations:
            print(f"FAILED: {len(violations)} violations", *violations[:VIOLATIONS_SHOWN], sep="\n")
            return False
        print("No ended session returned, and no live session was lost.")
        flat = True
        for node in NODES:
            sizes = [sample[f"node{node}_file_bytes"] / MIB for sample in self.samples]
            third, fourth = sizes[len(sizes) // 2 : -len(sizes) // 4], sizes[-len(sizes) // 4 :]
            flat &= growth(sizes) <= GROWTH_MAX
            print(
                f"node {node}, third and last quarter: "
                f"peak {max(third):.1f} and {max(fourth):.1f} MiB, "
                f"mean {statistics.mean(third):.1f} and {statistics.mean(fourth):.1f} MiB"
            )
        if self.minutes < JUDGED_MINUTES:
            print(f"Disk use is not judged in a run of less than {JUDGED_MINUTES} minutes.")
            return True
        print("Disk use is flat in the second half." if flat else "FAILED: disk use grows.")
        return flat


def percentiles_ms(latencies: list[float]) -> Sample:
    ordered = sorted(latencies) or [math.nan]
    return {
        f"{name}_ms": round(ordered[math.ceil(share * len(ordered)) - 1] * 1000, 2)
        for name, share in PERCENTILES.items()
    }


async def run(nodes: Nodes, options: argparse.Namespace) -> Soak:
    async with annulet.connect(profile=nodes.profile) as client:
        soak = Soak(nodes, Load(client.bucket("sessions"), options.ttl), options)
        await soak.run()
    return soak


def measure(options: argparse.Namespace) -> bool:
    """Returns whether the run passed."""
    print(f"sessions, 3 nodes, with the grace period shortened to {options.grace} s")
    with cluster(Build.current()) as nodes:
        times = ("--ttl", f"{options.ttl}s", "--grace", f"{options.grace}s")
        nodes.cli("bucket", "create", "sessions", "--mode", "lww", *times)
        soak = asyncio.run(run(nodes, options))
        for node in NODES:
            log = nodes.config(node).with_suffix(".err").read_bytes()
            (options.out / f"node-{node}.log").write_bytes(log)
    soak.plot()
    return soak.report()
