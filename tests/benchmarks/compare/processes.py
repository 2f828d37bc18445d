"""Child processes that never outlive the benchmark."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NoReturn

# The limit for a command that is not expected to take long.
COMMAND_SECONDS = 300
START_SECONDS = 60
WATCH_SECONDS = 0.1
LOG_LINES_SHOWN = 8
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class BenchError(Exception):
    """A failure with a message for the user."""


def run_main(main: Callable[[], int]) -> NoReturn:
    """Runs a program so that a signal unwinds its stack, which stops its children."""

    def interrupt(number: int, _frame: object) -> None:
        # A second signal must not interrupt the cleanup.
        for other in STOP_SIGNALS:
            signal.signal(other, lambda *_: None)
        raise SystemExit(128 + number)

    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)
    try:
        sys.exit(main())
    # The cluster harness reports its failures as assertions.
    except (BenchError, AssertionError, OSError) as error:
        sys.exit(f"error: {error}")


def progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


@contextmanager
def spawn(command: Sequence[object], **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Runs a process for the duration of the block, then kills it and its children."""
    words = list(map(str, command))
    options.setdefault("stdin", subprocess.DEVNULL)
    # Not a new session: Linux can share CPU time by session, which would favour these processes.
    with subprocess.Popen(words, text=True, process_group=0, **options) as process:
        try:
            yield process
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


def run(
    command: Sequence[object],
    timeout: float = COMMAND_SECONDS,
    watch: Callable[[int], None] | None = None,
    **options: Any,
) -> subprocess.CompletedProcess[str]:
    """Runs a command, which must succeed. Meanwhile, calls `watch` regularly with its pid."""
    name = Path(str(command[0])).name
    deadline = time.monotonic() + timeout
    with spawn(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **options) as process:
        while True:
            try:
                out, err = process.communicate(timeout=WATCH_SECONDS if watch else timeout)
                break
            except subprocess.TimeoutExpired:
                if not watch or time.monotonic() >= deadline:
                    raise BenchError(f"{name} did not finish in {timeout:.0f} s") from None
                watch(process.pid)
    if process.returncode != 0:
        raise BenchError(f"{name} exited with {process.returncode}: {tail(err or out)}")
    return subprocess.CompletedProcess(process.args, 0, out, err)


def start_server(command: Sequence[object], log: Path, stack: ExitStack) -> subprocess.Popen[str]:
    with log.open("w") as output:
        return stack.enter_context(spawn(command, stdout=output, stderr=output))


def await_ready(what: str, is_ready: Callable[[], object], logs: Path) -> None:
    """Polls until `is_ready` returns a true value. A timeout shows the logs in `logs`."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        reason = "not ready"
        try:
            if is_ready():
                return
        except (BenchError, OSError) as error:
            reason = str(error)
        time.sleep(WATCH_SECONDS)
    ends = [f"{log.name}: {tail(log.read_text())}" for log in sorted(logs.glob("*.log"))]
    raise BenchError("\n".join([f"{what} did not start in {START_SECONDS} s: {reason}", *ends]))


def tail(text: str) -> str:
    return "\n".join(text.strip().splitlines()[-LOG_LINES_SHOWN:])
