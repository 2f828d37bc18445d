"""Writes the samples of a load as CSV, and plots its rate, disk use and memory."""

from __future__ import annotations

import csv
from dataclasses import astuple, fields
from pathlib import Path

import matplotlib
from matplotlib.figure import Figure

from nodes import MIB
from steady.series import Run, Sample


def write(runs: dict[str, Run], title: str, stem: Path) -> None:
    with stem.with_suffix(".csv").open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["store", *(field.name for field in fields(Sample))])
        for store, run in runs.items():
            writer.writerows([store, *astuple(sample)] for sample in run.samples)
    figure = Figure(figsize=(8, 7), layout="constrained")
    rate, disk, memory = figure.subplots(3, sharex=True)
    for store, run in runs.items():
        windows = run.rates()
        rate.plot([end / 60 for end, _ in windows], [one for _, one in windows], label=store)
        minutes = [sample.seconds / 60 for sample in run.samples]
        disk.plot(minutes, [sample.disk / MIB for sample in run.samples], linewidth=1)
        memory.plot(minutes, [sample.memory / MIB for sample in run.samples], linewidth=1)
    for axes, label in [(rate, "puts a second"), (disk, "disk, MiB"), (memory, "memory, MiB")]:
        axes.set(ylabel=label, ylim=(0, axes.get_ylim()[1] * 1.1))
    rate.set_title(title, fontsize="medium")
    rate.legend(loc="lower right", ncols=2)
    memory.set(xlabel="minutes")
    save(figure, stem.with_suffix(".svg"))


def save(figure: Figure, path: Path) -> None:
    # Text as text keeps the file small.
    with matplotlib.rc_context({"svg.fonttype": "none"}):
        figure.savefig(path, metadata={"Date": None})
