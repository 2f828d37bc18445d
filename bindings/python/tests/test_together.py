"""Gets and puts that start in the same event loop iteration are batched automatically."""

from __future__ import annotations

import asyncio
from typing import Any

import annulet
import pytest
from servers import stopped


def test_each_get_of_one_turn_has_its_own_result(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            bucket = client.bucket("plain")
            values = {f"together {number}": b"%d" % number for number in range(200)}
            await bucket.multi_put(values)
            gets = map(bucket.get, [*values, "together", ""])
            *found, none, refused = await asyncio.gather(*gets, return_exceptions=True)
            shown = [entry.value for entry in found if isinstance(entry, annulet.Entry)]
            assert shown == list(values.values())
            assert none is None and isinstance(refused, annulet.InvalidInput)

    asyncio.run(main())


def test_puts_of_one_turn_end_as_the_last_of_them(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            bucket = client.bucket("plain")

            async def put(number: int) -> str:
                # Large values, and puts with different options, are not batched with the rest.
                value = (b"%d" % number).ljust(5_000 if number % 70 == 9 else 0)
                ttl = 60 if number % 290 == 5 else None
                return (await bucket.put("in one turn", value, ttl=ttl)).version

            versions = await asyncio.gather(*map(put, range(600)))
            assert versions == sorted(set(versions))
            entry = await bucket.get("in one turn")
            assert entry is not None and entry.value == b"599"

    asyncio.run(main())


def test_of_calls_that_go_together_one_is_cancelled_alone(testbed: dict[str, Any]) -> None:
    async def main() -> None:
        async with annulet.connect(profile=testbed["profiles"]["lonely"]) as client:
            bucket = client.bucket("single")
            await bucket.put("not cancelled", b"v")
            with stopped(testbed):
                calls = (bucket.get("not cancelled", timeout=60) for _ in range(5))
                gets = [asyncio.create_task(call) for call in calls]
                writes = (bucket.put(f"of five {at}", b"v", timeout=60) for at in range(5))
                puts = [asyncio.create_task(write) for write in writes]
                with pytest.raises(annulet.Timeout):
                    await asyncio.create_task(bucket.get("not cancelled", timeout=0.05))
                for task in (gets.pop(2), puts.pop(2)):
                    task.cancel()
                    with pytest.raises(asyncio.CancelledError):
                        await task
            assert all(await asyncio.gather(*gets)) and all(await asyncio.gather(*puts))

    asyncio.run(main())
