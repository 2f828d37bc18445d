"""A Celery application whose broker and results are files in the current directory.

As a script, it runs tasks and prints their results.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

from annulet.django import AnnuletCache
from celery import Celery
from upstream import STRONG

TASKS = 30

app = Celery("celery_tasks", broker="filesystem://", backend=Path("results").absolute().as_uri())
app.conf.broker_transport_options = {
    "data_folder_in": "queue",
    "data_folder_out": "queue",
    "control_folder": "control",
    "polling_interval": 0.05,
}
# Each child exits after a few tasks, so the worker forks again and again.
app.conf.worker_max_tasks_per_child = 5
app.conf.worker_prefetch_multiplier = TASKS

cache = AnnuletCache(STRONG, {"KEY_PREFIX": "celery"})
# The worker's main process connects before it forks.
cache.add("count", 0)


@app.task(name="count")
def count() -> tuple[int, int]:
    return cache.incr("count"), os.getpid()


if __name__ == "__main__":
    results = [count.delay() for _ in range(TASKS)]
    print(json.dumps([result.get(timeout=100, interval=0.05) for result in results]))
