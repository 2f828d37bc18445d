"""Forks, signals, memory exhaustion and interpreter shutdown, each in a subprocess."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
import time
from pathlib import Path
from typing import Any

import pytest
from servers import send

# Generous enough for a busy machine, so that only a hang times out.
PATIENCE = 60


def run(script: str, profile: str) -> str:
    """Runs a script, which may import `servers` and `memory`, and returns its stdout."""
    found = {"ANNULET_PROFILE": profile, "PYTHONPATH": str(Path(__file__).parent)}
    done = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-c", textwrap.dedent(script)],
        env={**os.environ, **found},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert done.returncode == 0, f"{done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout


def test_a_forked_child_is_told_so_and_connects_anew(profile: str) -> None:
    said = run(
        """
        import os, threading, warnings
        import annulet.sync as annulet

        warnings.simplefilter("ignore", DeprecationWarning)
        client = annulet.connect()
        bucket = client.bucket("plain")
        bucket.put("forked", b"v")
        stop = False

        def work():
            while not stop:
                bucket.get("forked")

        # Locks of the core are held at any moment.
        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for turn in range(20):
            child = os.fork()
            if child == 0:
                for call in (
                    lambda: bucket.get("forked"),
                    lambda: client.bucket("plain"),
                    lambda: client.session(),
                    lambda: client.statistics(),
                ):
                    try:
                        call()
                        os._exit(3)
                    except annulet.Closed as error:
                        assert "fork" in str(error), error
                client.close()
                del bucket, client
                with annulet.connect() as again:
                    assert again.bucket("plain").get("forked").value == b"v"
                os._exit(7)
            _, status = os.waitpid(child, 0)
            assert os.waitstatus_to_exitcode(status) == 7, status
        stop = True
        for thread in threads:
            thread.join()
        assert bucket.get("forked").value == b"v"
        print("done")
        """,
        profile,
    )
    assert said == "done\n"


def test_a_child_forked_by_a_program_in_c_is_told_so_too(profile: str) -> None:
    said = run(
        """
        import ctypes, os
        import annulet.sync as annulet

        client = annulet.connect()
        bucket = client.bucket("plain")
        bucket.put("forked in c", b"v")
        # Servers that run Python inside do not all tell the interpreter.
        child = ctypes.PyDLL(None).fork()
        if child == 0:
            try:
                bucket.get("forked in c")
                os._exit(3)
            except annulet.Closed as error:
                assert "fork" in str(error), error
            with annulet.connect() as again:
                assert again.bucket("plain").get("forked in c").value == b"v"
            os._exit(7)
        _, status = os.waitpid(child, 0)
        assert os.waitstatus_to_exitcode(status) == 7, status
        print("done")
        """,
        profile,
    )
    assert said == "done\n"


def test_children_that_end_as_usual_and_event_loops_survive_a_fork(profile: str) -> None:
    said = run(
        """
        import asyncio, multiprocessing, warnings
        import annulet

        warnings.simplefilter("ignore", DeprecationWarning)

        async def connected():
            return await annulet.connect()

        async def one(client):
            return (await client.bucket("plain").get("k", level="one")) is None

        async def child():
            try:
                await bucket.get("k")
            except annulet.Closed:
                pass
            async with annulet.connect() as again:
                await again.bucket("plain").put("from a child", b"v")

        def in_child():
            asyncio.run(child())

        client = asyncio.run(connected())
        bucket = client.bucket("plain")
        asyncio.run(one(client))
        processes = [multiprocessing.get_context("fork").Process(target=in_child) for _ in range(4)]
        for process in processes:
            process.start()
        for process in processes:
            process.join(30)
            assert process.exitcode == 0, process.exitcode
        asyncio.run(one(client))
        print("done")
        """,
        profile,
    )
    assert said == "done\n"


def test_a_loop_that_goes_on_in_a_forked_child_is_told_so(profile: str) -> None:
    said = run(
        """
        import asyncio, os, warnings
        import annulet

        warnings.simplefilter("ignore", DeprecationWarning)
        loop = asyncio.new_event_loop()
        client = loop.run_until_complete(annulet.connect())
        bucket = client.bucket("plain")

        async def child():
            try:
                async with annulet.connect() as again:
                    await again.bucket("plain").get("k")
            except annulet.Closed as error:
                assert "event loop" in str(error), error
                return 7
            return 3

        children = []
        for _ in range(4):
            loop.run_until_complete(bucket.put("k", b"v"))
            early = bucket.get("k")
            pid = os.fork()
            if pid == 0:
                # Made before the fork, begun after it.
                try:
                    asyncio.run(early)
                    os._exit(4)
                except annulet.Closed:
                    pass
                os._exit(loop.run_until_complete(child()))
            children.append(pid)
            loop.run_until_complete(early)
        for pid in children:
            _, status = os.waitpid(pid, 0)
            assert os.waitstatus_to_exitcode(status) == 7, status
        for _ in range(100):
            loop.run_until_complete(bucket.get("k"))
        print("done")
        """,
        profile,
    )
    assert said == "done\n"


def test_a_call_under_way_at_a_fork_ends_in_the_child_and_goes_on_in_the_parent(
    testbed: dict[str, Any],
) -> None:
    process = testbed["servers"]["lonely"]
    try:
        said = run(
            f"""
            import asyncio, os, signal, warnings
            import annulet
            from servers import send

            warnings.simplefilter("ignore", DeprecationWarning)
            loop = asyncio.new_event_loop()
            bucket = loop.run_until_complete(annulet.connect()).bucket("single")
            loop.run_until_complete(bucket.put("under way", b"v"))
            send({process}, "STOP")
            task = loop.create_task(bucket.get("under way", timeout=60))
            # It is begun in this turn.
            loop.run_until_complete(asyncio.sleep(0))
            child = os.fork()
            if child == 0:
                # Nobody else ends a child that waits for ever.
                signal.alarm(20)
                try:
                    loop.run_until_complete(task)
                except annulet.Closed as error:
                    os._exit(7 if "fork" in str(error) else 3)
                os._exit(4)
            _, status = os.waitpid(child, 0)
            print(os.waitstatus_to_exitcode(status))
            send({process}, "CONT")
            print(loop.run_until_complete(task).value)
            """,
            testbed["profiles"]["lonely"],
        )
    finally:
        send(process, "CONT")
    assert said == "7\nb'v'\n"


def test_a_handler_of_a_signal_may_make_calls_itself(testbed: dict[str, Any]) -> None:
    process = testbed["servers"]["lonely"]
    said = run(
        f"""
        import signal
        import annulet.sync
        from servers import send

        other = annulet.sync.connect(profile={testbed["profiles"]["main"]!r})
        with annulet.sync.connect() as client:
            bucket = client.bucket("single")
            bucket.put("handled", b"v")

            def handle(*_):
                other.bucket("plain").put("from a handler", b"v")
                print("handled", flush=True)
                send({process}, "CONT")

            signal.signal(signal.SIGALRM, handle)
            send({process}, "STOP")
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            print(bucket.get("handled", timeout=30).value)
        other.close()
        """,
        testbed["profiles"]["lonely"],
    )
    assert said == "handled\nb'v'\n"


def test_a_handler_of_a_signal_may_go_on_with_the_scan_that_it_interrupted(
    testbed: dict[str, Any],
) -> None:
    process = testbed["servers"]["lonely"]
    try:
        said = run(
            f"""
            import signal
            import annulet.sync
            from servers import send

            with annulet.sync.connect() as client:
                bucket = client.bucket("single")
                bucket.multi_put((f"interrupted/{{number}}", b"v") for number in range(9))
                scan = bucket.scan(page_entries=2, timeout=30)
                found = []

                def handle(*_):
                    send({process}, "CONT")
                    found.extend(next(scan) for _ in range(5))

                signal.signal(signal.SIGALRM, handle)
                send({process}, "STOP")
                signal.setitimer(signal.ITIMER_REAL, 0.2)
                found += list(scan)
                print(sorted(found) == sorted(bucket.scan()))
            """,
            testbed["profiles"]["lonely"],
        )
    finally:
        send(process, "CONT")
    assert said == "True\n"


def test_a_handler_of_a_signal_may_fork(testbed: dict[str, Any]) -> None:
    process = testbed["servers"]["lonely"]
    try:
        said = run(
            f"""
            import os, signal, warnings
            import annulet.sync
            from servers import send

            warnings.simplefilter("ignore", DeprecationWarning)
            bucket = annulet.sync.connect().bucket("single")
            bucket.put("forked by a handler", b"v")

            def handle(*_):
                child = os.fork()
                if child:
                    _, status = os.waitpid(child, 0)
                    print(os.waitstatus_to_exitcode(status), flush=True)
                    send({process}, "CONT")

            signal.signal(signal.SIGALRM, handle)
            send({process}, "STOP")
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            try:
                print(bucket.get("forked by a handler", timeout=30).value)
            except annulet.sync.Closed as error:
                # In the child, which is in the middle of the call as well.
                os._exit(7 if "fork" in str(error) else 3)
            """,
            testbed["profiles"]["lonely"],
        )
    finally:
        send(process, "CONT")
    assert said == "7\nb'v'\n"


def test_a_result_that_finds_no_memory_costs_no_other_call_its_own(profile: str) -> None:
    said = run(
        """
        import asyncio, ctypes, time
        import annulet
        from memory import scarce

        # `M_ARENA_MAX`: or there may be room in what is kept for threads that have ended.
        ctypes.CDLL(None).mallopt(-8, 1)

        async def main():
            async with annulet.connect(timeout=30) as client:
                bucket = client.bucket("plain")
                value = bytes(8 << 20)
                await bucket.put("scarce/long", value, ttl=60)
                await bucket.put("scarce/short", b"v")
                reads = client.statistics()["reads"]
                keys = ("scarce/short", "scarce/long", "scarce/short")
                calls = [asyncio.ensure_future(bucket.get(key)) for key in keys]
                # They are begun in one turn, and let run in the next.
                await asyncio.sleep(0)
                await asyncio.sleep(0)
                while client.statistics()["reads"] < reads + len(keys):
                    time.sleep(0.001)
                with scarce():
                    together = asyncio.gather(*calls, return_exceptions=True)
                    first, long, last = await asyncio.wait_for(together, 20)
                assert isinstance(long, MemoryError), long
                print(first.value, last.value)

        asyncio.run(main())
        """,
        profile,
    )
    assert said == "b'v' b'v'\n"


def test_a_value_that_is_too_long_is_refused_where_there_is_no_memory_for_it(profile: str) -> None:
    said = run(
        """
        import annulet.sync as annulet
        from memory import scarce

        with annulet.connect() as client:
            bucket = client.bucket("plain")
            # Nothing is written to it, so it takes up no memory itself.
            value = bytes(2 << 30)
            with scarce():
                entries = {"too long": value, "short": b"v"}
                refused, written = bucket.multi_put(entries, raise_on_error=False)
            assert isinstance(refused, annulet.InvalidInput), refused
            assert isinstance(written, annulet.Written), written
            print(refused)
        """,
        profile,
    )
    assert said.startswith("the value is 2147483648 bytes long: the limit is ")


def test_the_interpreter_ends_whatever_is_under_way(testbed: dict[str, Any]) -> None:
    began = time.monotonic()
    process = testbed["servers"]["lonely"]
    send(process, "STOP")
    try:
        # A client that is dropped, one that is kept, and calls whose server does not answer.
        said = run(
            f"""
            import asyncio, threading
            import annulet, annulet.sync
            from servers import send

            send({process}, "CONT")
            kept = annulet.sync.connect()
            kept.bucket("single").put("k", b"v")
            annulet.sync.connect()
            send({process}, "STOP")

            async def main():
                client = await annulet.connect()

            def wait():
                kept.bucket("single").get("k", timeout=300)

            threading.Thread(target=wait, daemon=True).start()

            async def under_way():
                tasks = [asyncio.ensure_future(ask()) for _ in range(10)]
                await asyncio.sleep(0.2)
                print("done", flush=True)

            async def ask():
                operation = kept.bucket("single")._native.get("k", None, 300, False)
                await operation.begin()

            asyncio.run(under_way())
            """,
            testbed["profiles"]["lonely"],
        )
    finally:
        send(process, "CONT")
    assert said == "done\n"
    assert time.monotonic() - began < PATIENCE / 2


def test_threads_that_wait_do_no_harm_when_the_interpreter_has_ended(
    testbed: dict[str, Any],
) -> None:
    process = testbed["servers"]["lonely"]
    try:
        said = run(
            f"""
            import ctypes, threading, time
            import annulet.sync
            from servers import send

            bucket = annulet.sync.connect().bucket("single")
            bucket.put("k", b"v")
            send({process}, "STOP")

            def wait():
                bucket.get("k", timeout=300)

            # Each looks at another moment for signals.
            for _ in range(10):
                threading.Thread(target=wait, daemon=True).start()
                time.sleep(0.005)
            # Until all have looked: they go on to do so, every 50 ms.
            time.sleep(0.2)
            # The process goes on for a while after the interpreter.
            libc = ctypes.CDLL(None)
            libc.__cxa_atexit(libc.usleep, 300_000, None)
            print("done")
            """,
            testbed["profiles"]["lonely"],
        )
    finally:
        send(process, "CONT")
    assert said == "done\n"


@pytest.mark.parametrize(
    "call",
    [
        "bucket.get('exit').json(make_dataclass('Slow', [], namespace={'__post_init__': spin}))",
        "annulet.set_of(spin() for _ in 'a')",
        "bucket.put('exit', 'v', ttl=SimpleNamespace(total_seconds=spin))",
        "asyncio.run(in_a_loop())",
    ],
)
def test_the_interpreter_ends_while_native_code_has_called_a_daemon_thread_back(
    call: str, profile: str
) -> None:
    script = f"""
        import asyncio, ctypes, threading, time
        from dataclasses import make_dataclass
        from types import SimpleNamespace
        import annulet

        bucket, has_entered = annulet.sync.connect().bucket("plain"), threading.Event()
        bucket.put_json("exit", {{}})

        def spin(*_):
            has_entered.set()
            while True:
                time.sleep(0.001)

        async def in_a_loop():
            client = await annulet.connect()
            asyncio.get_running_loop().create_future = spin
            await client.bucket("plain").get("exit")

        threading.Thread(target=lambda: {call}, daemon=True).start()
        assert has_entered.wait(30)
        # Keep the process alive for 300 ms after the interpreter has exited.
        libc = ctypes.CDLL(None)
        libc.__cxa_atexit(libc.usleep, 300_000, None)
        print("done")
    """
    assert run(script, profile) == "done\n"


@pytest.mark.parametrize("is_main_first", [True, False])
def test_only_the_first_interpreter_can_import_the_package(
    is_main_first: bool, profile: str
) -> None:
    pytest.importorskip("_testcapi")
    script = f"""
        import _testcapi, os
        attempt = (
            "try: import annulet; print('imported', flush=True)\\n"
            "except ImportError as error: print(error, flush=True)"
        )
        for run in [exec, _testcapi.run_in_subinterp][:: 1 if {is_main_first} else -1]:
            run(attempt)
        os._exit(0)
    """
    first, second = run(script, profile).splitlines()
    assert first == "imported"
    assert "single-interpreter" in second


def test_a_call_that_blocks_heeds_an_interrupt(testbed: dict[str, Any]) -> None:
    script = """
        import annulet.sync, signal, sys
        # Whoever runs the tests in the background may have it ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with annulet.sync.connect() as client:
            bucket = client.bucket("single")
            bucket.put("k", b"v")
            print("ready", flush=True)
            sys.stdin.readline()
            try:
                bucket.get("k", timeout=300)
            except KeyboardInterrupt:
                print("interrupted", flush=True)
    """
    with subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(script)],
        env={**os.environ, "ANNULET_PROFILE": testbed["profiles"]["lonely"]},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as child:
        try:
            interrupt(child, testbed["servers"]["lonely"])
        finally:
            child.kill()


def interrupt(child: subprocess.Popen[str], process: int) -> None:
    assert child.stdin is not None and child.stdout is not None
    assert child.stdout.readline() == "ready\n"
    send(process, "STOP")
    try:
        child.stdin.write("\n")
        child.stdin.flush()
        # Let the call block first. An earlier SIGINT would interrupt the script, not the call.
        time.sleep(0.5)
        child.send_signal(signal.SIGINT)
        said, _ = child.communicate(timeout=PATIENCE)
    finally:
        send(process, "CONT")
    assert said == "interrupted\n"
    assert child.returncode == 0
