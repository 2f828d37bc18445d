"""Behavior specific to `asyncio`: cancellation, event loops, threads and concurrent calls."""

from __future__ import annotations

import asyncio
import gc
import os
import pickle
import socket
import subprocess
import sys
import threading
import time
import weakref
from pathlib import Path
from typing import Any

import annulet
import pytest
import uvloop
from annulet import _async
from servers import stopped

# Well below the calls' timeout, and well above scheduling delays on a busy machine.
SOON = 5.0


def test_a_cancelled_task_stops_its_call_and_leaves_the_client_usable(
    testbed: dict[str, Any],
) -> None:
    async def main() -> None:
        async with annulet.connect(profile=testbed["profiles"]["lonely"]) as client:
            bucket = client.bucket("single")
            await bucket.put("cancelled", b"v")
            with stopped(testbed):
                began = time.monotonic()
                task = asyncio.create_task(bucket.get("cancelled", timeout=60))
                await asyncio.sleep(0.1)
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
                # It is Python's own `TimeoutError` from 3.11 on.
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(bucket.get("cancelled", timeout=60), 0.2)
                with pytest.raises(annulet.Timeout) as timed_out:
                    await bucket.get("cancelled", timeout=0.2)
                assert isinstance(timed_out.value, TimeoutError)
                assert timed_out.value.retryable
                assert time.monotonic() - began < SOON
            entry = await bucket.get("cancelled", timeout=10)
            assert entry is not None and entry.value == b"v"

    asyncio.run(main())


def test_connecting_that_is_cancelled_leaves_its_servers_at_once(
    profile: str, tmp_path: Path
) -> None:
    async def main(server: socket.socket, silent: Path) -> None:
        loop = asyncio.get_running_loop()
        connecting = asyncio.create_task(annulet.connect(profile=silent))
        connection, _ = await asyncio.wait_for(loop.sock_accept(server), SOON)
        connecting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await connecting
        with connection:
            # Read until EOF, which must come before the client's own 5-second timeout.
            while await asyncio.wait_for(loop.sock_recv(connection, 4_096), SOON / 2):
                pass

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setblocking(False)
        seed = f'seeds = ["127.0.0.1:{server.getsockname()[1]}"]\n'
        lines = Path(profile).read_text().splitlines(keepends=True)
        files = [line for line in lines if line.startswith(("ca ", "cert ", "key "))]
        silent = tmp_path / "silent.toml"
        silent.write_text(seed + "".join(files))
        asyncio.run(main(server, silent))


class Recorded:
    """An operation that never completes, and records whether it was cancelled."""

    def __init__(self) -> None:
        self.given_up = False
        self.future: asyncio.Future[Any] | None = None

    def begin(self) -> asyncio.Future[Any]:
        self.future = asyncio.get_running_loop().create_future()
        return self.future

    def cancel(self) -> None:
        self.given_up = True


def test_however_a_call_is_left_its_operation_is_given_up() -> None:
    run: Any = _async._run

    async def main() -> None:
        cancelled, timed, closed = Recorded(), Recorded(), Recorded()
        task = asyncio.create_task(run(cancelled))
        await asyncio.sleep(0)
        assert not cancelled.given_up
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(run(timed), 0.01)
        coroutine = run(closed)
        coroutine.send(None)
        coroutine.close()
        for operation in (cancelled, timed, closed):
            assert operation.given_up
            # Otherwise the loop would log an exception that was never retrieved.
            assert operation.future is not None and operation.future.cancelled()

    asyncio.run(main())


def test_an_operation_is_given_up_although_its_loop_is_closed() -> None:
    run: Any = _async._run
    operation = Recorded()
    coroutine = run(operation)

    async def begin() -> None:
        coroutine.send(None)

    loop = asyncio.new_event_loop()
    loop.run_until_complete(begin())
    assert operation.future is not None
    # Add a callback, as a task that awaits the future would.
    operation.future.add_done_callback(lambda _: None)
    loop.close()
    with pytest.raises(RuntimeError, match="closed"):
        coroutine.close()
    assert operation.given_up


def test_an_operation_that_is_given_up_is_over_at_once(testbed: dict[str, Any]) -> None:
    async def main() -> None:
        async with annulet.connect(profile=testbed["profiles"]["lonely"]) as client:
            bucket = client.bucket("single")
            await bucket.put("given up", b"v")
            with stopped(testbed):
                operation = native(bucket).get("given up", None, 60, False)
                future = operation.begin()
                operation.cancel()
                with pytest.raises(annulet.Closed, match="cancelled"):
                    await future

    asyncio.run(main())


def native(of: Any) -> Any:
    return of._native


def test_a_call_leaves_no_cycle_behind(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            bucket = client.bucket("nowhere")
            gone = None
            gc.disable()
            try:
                try:
                    await bucket.get("k")
                except annulet.InvalidInput as error:
                    gone = weakref.ref(error)
                # The loop holds a reference to the future until this iteration ends.
                await asyncio.sleep(0)
                assert gone is not None and gone() is None
            finally:
                gc.enable()

    asyncio.run(main())


def test_a_client_is_a_coroutine_until_it_is_connected(profile: str) -> None:
    client = asyncio.run(annulet.connect(profile=profile))

    async def main() -> None:
        other = await asyncio.create_task(annulet.connect(profile=profile))
        assert await other.bucket("plain").exists("nothing") is False
        await asyncio.gather(client.close(), other.close())

    asyncio.run(main())


def test_loops_that_come_and_go_leave_nothing_behind(profile: str) -> None:
    client = asyncio.run(opened(profile))
    bucket = client.bucket("plain")
    failed = []

    async def once() -> None:
        await bucket.get("coming and going")
        # Still in flight when the loop closes.
        asyncio.ensure_future(bucket.get("coming and going")).cancel()

    def thread(turns: int) -> None:
        try:
            for _ in range(turns):
                asyncio.run(once())
        except BaseException as error:
            failed.append(error)

    def threads(turns: int) -> None:
        all_of_them = [threading.Thread(target=thread, args=(turns,)) for _ in range(4)]
        for one in all_of_them:
            one.start()
        for one in all_of_them:
            one.join(60)

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    try:
        threads(5)
        gc.collect()
        before = len(os.listdir("/proc/self/fd"))
        threads(40)
        gc.collect()
    finally:
        sys.setswitchinterval(interval)
    assert not failed
    assert len(os.listdir("/proc/self/fd")) <= before + 8
    asyncio.run(client.close())


def test_a_page_of_a_scan_that_was_on_its_way_is_given_again(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            bucket = client.bucket("plain")
            await bucket.multi_put({f"page/{number}": b"v" for number in range(50)})
            wanted = [key async for key in bucket.scan()]
            scan = bucket.scan(page_entries=7)
            # Simulate a task that is cancelled after its page arrives but before it resumes.
            lost = await native(scan).next_page(0).begin()
            assert lost[0] == 1
            found = [await scan.__anext__()]
            assert found == [lost[1][0].key]
            # Two consumers request the same page, and split its entries between them.
            both = await asyncio.gather(*(take(scan) for _ in range(2)))
            found += both[0] + both[1]
            assert sorted(found) == sorted(wanted)
            assert scan.is_over and scan.cursor is None

    async def take(scan: annulet.Scan[bytes]) -> list[bytes]:
        return [key async for key in scan]

    asyncio.run(main())


def test_what_a_change_or_a_merge_forgets_to_give_is_no_deletion(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            strong, carts = client.bucket("strong"), client.bucket("carts")
            await strong.put("forgotten", b"v")
            with pytest.raises(TypeError, match="DELETE"):
                await strong.update("forgotten", lambda value: None)  # type: ignore[arg-type, return-value]
            assert await strong.exists("forgotten")
            assert await strong.update("forgotten", lambda value: annulet.DELETE) is not None
            assert not await strong.exists("forgotten")
            await carts.put("forgotten", b"a")
            await carts.put("forgotten", b"b")
            with pytest.raises(annulet.InvalidInput, match="the merge returned no value"):
                await carts.get_merged("forgotten", lambda values: values.sort())  # type: ignore[arg-type, return-value]

    asyncio.run(main())


def test_many_calls_at_once_each_get_their_own_result(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            bucket = client.bucket("plain")
            keys = [f"many/{number}" for number in range(2_000)]
            await asyncio.gather(*(bucket.put(key, key.encode()) for key in keys))
            entries = await asyncio.gather(*(bucket.get(key) for key in keys))
            for key, entry in zip(keys, entries, strict=True):
                assert entry is not None and entry.value == key.encode()

    asyncio.run(main())


class Counting(asyncio.SelectorEventLoop):
    """Counts wakeups for results. Each wakeup is one byte on the file descriptor."""

    woken = 0

    def add_reader(self, fd: Any, callback: Any, *args: Any) -> None:  # type: ignore[override]
        def deliver() -> None:
            self.woken += len(os.read(fd, 4_096))
            callback(*args)

        super().add_reader(fd, deliver)


def keep_until_read(client: annulet.Client, count: int) -> None:
    """Blocks the event loop until `count` reads have completed."""
    ends = time.monotonic() + 60
    while client.statistics()["reads"] < count:
        assert time.monotonic() < ends
        time.sleep(0.001)


def test_many_results_wake_their_loop_once(profile: str) -> None:
    loop = Counting()

    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            bucket = client.bucket("plain")
            before = loop.woken
            calls = [asyncio.ensure_future(bucket.get(f"woken/{n}")) for n in range(200)]
            # The calls are queued in one loop iteration and submitted in the next.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            keep_until_read(client, len(calls))
            await asyncio.gather(*calls)
            # Any remaining wakeups for those calls arrive before this result.
            await bucket.get("woken")
            assert 0 < loop.woken - before < 20

    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


def test_one_client_serves_loops_of_several_threads_and_loops_that_follow(profile: str) -> None:
    client = asyncio.run(opened(profile))
    bucket = client.bucket("plain")
    failed = []

    async def work(number: int) -> None:
        for turn in range(50):
            key = f"threads/{number}/{turn}"
            await bucket.put(key, b"v")
            entry = await bucket.get(key)
            assert entry is not None and entry.value == b"v"

    def thread(number: int) -> None:
        try:
            asyncio.run(work(number))
        except BaseException as error:
            failed.append(error)

    threads = [threading.Thread(target=thread, args=(number,)) for number in range(4)]
    for one in threads:
        one.start()
    for one in threads:
        one.join(60)
    assert not failed

    async def abandon() -> None:
        # The loop closes before the result arrives.
        task = asyncio.ensure_future(bucket.get("threads/0/0"))
        await asyncio.sleep(0)
        task.cancel()

    for _ in range(20):
        asyncio.run(abandon())
    asyncio.run(work(9))
    asyncio.run(client.close())


async def opened(profile: str) -> annulet.Client:
    return await annulet.connect(profile=profile)


def test_uvloop_drives_the_client(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            bucket = client.bucket("plain")
            await asyncio.gather(*(bucket.put(f"uv/{n}", b"v") for n in range(500)))
            found = [key async for key in bucket.scan() if key.startswith(b"uv/")]
            assert len(found) == 500
            with pytest.raises(annulet.InvalidInput):
                await client.bucket("nowhere").get("k")
            task = asyncio.create_task(bucket.get("uv/1", timeout=60))
            await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    uvloop.run(main())


def test_changes_and_merges_may_be_awaited(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            strong = client.bucket("strong")

            async def add(value: bytes | None) -> bytes:
                await asyncio.sleep(0)
                return str(int(value or b"0") + 1).encode()

            await asyncio.gather(*(strong.update("awaited", add, timeout=60) for _ in range(20)))
            entry = await strong.get("awaited")
            assert entry is not None and entry.value == b"20"

            def fail(value: bytes | None) -> bytes:
                raise RuntimeError("not today")

            with pytest.raises(RuntimeError, match="not today"):
                await strong.update("awaited", fail)

            carts = client.bucket("carts")
            await carts.put("awaited", b"a")
            await carts.put("awaited", b"b")

            async def join(values: list[bytes]) -> bytes:
                await asyncio.sleep(0)
                return b"+".join(sorted(values))

            merged = await carts.get_merged("awaited", join)
            assert merged is not None and merged.value == b"a+b"

    asyncio.run(main())


def test_the_ring_may_change_under_a_client_that_works(testbed: dict[str, Any]) -> None:
    def move() -> None:
        # Generous enough for a busy machine, so that only a hang times out.
        subprocess.run(testbed["move"], stdout=subprocess.DEVNULL, check=True, timeout=240)

    async def main() -> None:
        async with annulet.connect(profile=testbed["profiles"]["moving"]) as client:
            bucket, strong = client.bucket("default"), client.bucket("strong")
            written: set[bytes] = set()
            moving = asyncio.create_task(asyncio.to_thread(move))
            while not moving.done():
                key = str(len(written)).encode()
                await bucket.put(key, key)
                entry = await bucket.get(key)
                assert entry is not None and entry.value == key
                await strong.update(key[-2:], lambda old: (old or b"") + b"x")
                written.add(key)
            await moving
            # The client saw views for the ring change, and the rebalance's start and end.
            assert client.statistics()["views"] >= 3
            found = {one.key async for one in bucket.scan_entries() if one.value == one.key}
            assert found == written
            updates = [len(one.value or b"") async for one in strong.scan_entries()]
            assert sum(updates) == len(written)

    asyncio.run(main())


def test_errors_keep_their_parts_and_go_to_other_processes(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            with pytest.raises(annulet.InvalidInput) as raised:
                await client.bucket("plain").put("", b"v")
        error = raised.value
        assert isinstance(error, ValueError)
        assert (error.kind, error.outcome, error.retryable) == (
            "InvalidInput",
            "not_applied",
            False,
        )
        again = pickle.loads(pickle.dumps(error))
        assert type(again) is annulet.InvalidInput
        assert (again.message, again.outcome, str(again)) == (
            error.message,
            error.outcome,
            str(error),
        )

    asyncio.run(main())


def test_values_show_what_they_are(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile) as client:
            bucket = client.bucket("plain")
            written = await bucket.put("shown", b"x" * 1_000)
            assert "superseded=False" in repr(written)
            entry = await bucket.get("shown")
            assert "(1000 bytes)" in repr(entry) and len(repr(entry)) < 300
            assert repr(bucket) == "<annulet bucket 'plain'>"
            policies = await client.buckets()
            assert any("name='plain'" in repr(policy) for policy in policies)

    asyncio.run(main())
