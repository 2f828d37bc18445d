"""Closing, cancelling and abandoning watches. The conformance cases cover their events."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from datetime import timedelta

import annulet
import pytest
from test_processes import PATIENCE, run


def test_cancellation_loses_no_event(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            bucket = client.bucket("plain")
            watch = bucket.watch("watch/cancelled")
            # The event reaches the call's future, but the call is cancelled before it resumes.
            call = watch.__anext__()
            await asyncio.wait([call.send(None)])
            call.close()
            assert await anext(watch) == annulet.WatchEvent("absent")
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(watch), 0.01)
            await bucket.put("watch/cancelled", "v")
            assert (await anext(watch)).state == "value"

    asyncio.run(asyncio.wait_for(main(), PATIENCE))


def test_tasks_share_the_events_until_the_watch_closes(profile: str) -> None:
    async def main() -> None:
        async with annulet.connect(profile=profile, timeout=30) as client:
            async with client.bucket("plain").watch("watch/shared") as watch:
                tasks = [asyncio.ensure_future(anext(watch, None)) for _ in range(4)]
                await asyncio.wait(tasks, return_when="FIRST_COMPLETED")
            assert [event.state for event in await asyncio.gather(*tasks) if event] == ["absent"]
            assert [event async for event in watch] == []

    asyncio.run(asyncio.wait_for(main(), PATIENCE))


def test_threads_share_the_events_until_the_watch_closes(profile: str) -> None:
    with ThreadPoolExecutor(4) as pool, annulet.sync.connect(profile=profile, timeout=30) as client:
        with client.bucket("plain").watch("watch/shared") as watch:
            calls = [pool.submit(lambda: next(watch, None)) for _ in range(4)]
            wait(calls, PATIENCE, "FIRST_COMPLETED")
        events = [call.result(PATIENCE) for call in calls]
        assert [event.state for event in events if event] == ["absent"]


def test_a_blocking_watch_times_out_and_stays_open(profile: str) -> None:
    with annulet.sync.connect(profile=profile, timeout=30) as client:
        bucket = client.bucket("plain")
        with bucket.watch("watch/limited") as watch:
            assert watch.next(timeout=PATIENCE) == annulet.WatchEvent("absent")
            for timeout in (0, 0.01, timedelta(milliseconds=10)):
                with pytest.raises(annulet.Timeout):
                    watch.next(timeout=timeout)
            bucket.put("watch/limited", "v")
            event = watch.next(timeout=float("inf"))
            assert event is not None and event.state == "value"
        assert watch.next(timeout=0) is None
        with pytest.raises(annulet.InvalidInput):
            bucket.watch("watch/limited").next(timeout=-1)


def test_ctrl_c_interrupts_a_loop_and_a_waiting_thread_does_not_delay_exit(profile: str) -> None:
    script = """
        import annulet.sync, os, signal, threading

        signal.signal(signal.SIGINT, signal.default_int_handler)
        bucket = annulet.sync.connect(timeout=30).bucket("plain")
        threading.Thread(target=list, args=[bucket.watch("watch/idle")], daemon=True).start()
        watch = bucket.watch("watch/interrupted")
        try:
            for event in watch:
                threading.Timer(0.05, os.kill, [os.getpid(), signal.SIGINT]).start()
        except KeyboardInterrupt:
            bucket.put("watch/interrupted", "v")
            print(next(watch).entry.text())
    """
    assert run(script, profile) == "v\n"


def test_a_watch_suspends_only_its_greenlet(profile: str) -> None:
    script = """
        from gevent import monkey; monkey.patch_all()
        import annulet.sync, gevent

        bucket = annulet.sync.connect(timeout=30).bucket("plain").cached(600, 1 << 20)
        assert [bucket.get("watch/gevent") for _ in range(3)] == [None] * 3
        watch = bucket.watch("watch/gevent")
        next(watch)
        gevent.spawn(bucket.put, "watch/gevent", "v")
        print(next(watch).entry.text())
    """
    assert run(script, profile) == "v\n"


def test_abandoned_watches_stop(profile: str) -> None:
    # A running watch would keep its client's connections open.
    script = """
        import annulet, asyncio, gc, os, time

        def descriptors():
            gc.collect()
            return len(os.listdir("/proc/self/fd"))

        async def main():
            watch = (await annulet.connect()).bucket("plain").watch("watch/abandoned")
            await anext(watch)
            await asyncio.wait([asyncio.ensure_future(anext(watch))], timeout=0.01)

        # Starts the runtime, which has descriptors of its own.
        annulet.sync.connect(lazy=True).close()
        before = descriptors()
        for event in annulet.sync.connect().bucket("plain").watch("watch/abandoned"):
            print(descriptors() > before)
            break
        asyncio.run(main())
        while descriptors() > before:
            time.sleep(0.01)
    """
    assert run(script, profile) == "True\n"
