"""Takes one lock repeatedly, and appends its token to a journal on entry and on exit.

Usage: lock_workload.py PROFILE JOURNAL NAME
"""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import groupby
from pathlib import Path

import annulet.sync

HANDOVERS = 20
THREADS = 2


def work(bucket: annulet.sync.Bucket, journal: Path, name: str) -> None:
    """Runs until the lock has passed between the processes `HANDOVERS` times."""
    while len(list(groupby(journal.read_text().split()[::2]))) <= HANDOVERS:
        with bucket.lock("job", 60) as lock, journal.open("a", buffering=1) as out:
            out.write(f"{name} {lock.token}\n")
            bucket.put("inside", name)
            out.write(f"{name} {lock.token}\n")
        # Work outside the lock lets the other process in.
        for _ in range(8):
            bucket.put(name, "outside")


def main(profile: str, journal: str, name: str) -> None:
    with annulet.sync.connect(profile=profile, timeout=60) as client, ThreadPoolExecutor() as pool:
        bucket = client.bucket("locks")
        list(pool.map(lambda _: work(bucket, Path(journal), name), range(THREADS)))


if __name__ == "__main__":
    main(*sys.argv[1:])
