"""Prints this process's resident memory after each tenth of its operations, as a line of JSON.

`make bench CASES=memory` runs it: python bench.py PROFILE OPERATIONS
"""

from __future__ import annotations

import asyncio
import json
import resource
import sys
from pathlib import Path

import annulet

VALUE = b"x" * 100


def key(number: int) -> str:
    return f"bench/{number % 10_000}"


def resident_megabytes() -> float:
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return round(pages * resource.getpagesize() / 1e6, 1)


async def main(profile: str, operations: int) -> None:
    async with annulet.connect(profile=profile) as client:
        bucket = client.bucket("async")

        async def caller(first: int, part: int) -> None:
            for number in range(first, operations // 20, 256):
                await bucket.put(key(number), VALUE)
                await bucket.get(key(number + part))

        resident = []
        for part in range(10):
            await asyncio.gather(*(caller(first, part) for first in range(256)))
            resident.append(resident_megabytes())
        print(json.dumps(resident))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
