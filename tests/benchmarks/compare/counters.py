"""The context switches and system calls of running processes."""

from __future__ import annotations

import ctypes
import os
import platform
import re
import struct
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
TRACEPOINT = Path("/sys/kernel/tracing/events/raw_syscalls/sys_enter/id")
PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
PERF_TYPE_TRACEPOINT = 2
# The first version of perf_event_attr: type, size, config and flags.
ATTRIBUTES = struct.Struct("=IIQ24xQ16x")
INHERIT = 1 << 1

# Returns the count since its creation.
Counter = Callable[[], float]


def context_switches(pids: list[int]) -> Counter:
    """Counts voluntary and involuntary switches, except those of threads that have exited."""

    def read() -> dict[Path, int]:
        found = {}
        for thread in _threads(pids):
            with suppress(FileNotFoundError, ProcessLookupError):
                counts = re.findall(r"ctxt_switches:\s*(\d+)", (thread / "status").read_text())
                found[thread] = sum(map(int, counts))
        return found

    before = read()
    return lambda: sum(count - before.get(thread, 0) for thread, count in read().items())


def system_calls(pids: list[int], stack: ExitStack) -> Counter:
    """Counts until `stack` closes, which slows each call. Raises OSError without permission."""
    if not (call := PERF_EVENT_OPEN.get(platform.machine())):
        raise OSError(f"perf_event_open is not known on {platform.machine()}")
    event = int(TRACEPOINT.read_text())
    attributes = ATTRIBUTES.pack(PERF_TYPE_TRACEPOINT, ATTRIBUTES.size, event, INHERIT)
    descriptors = []
    for thread in _threads(pids):
        # Any CPU, no group and no flags.
        arguments = map(ctypes.c_long, (int(thread.name), -1, -1, 0))
        with suppress(ProcessLookupError):
            if (descriptor := LIBC.syscall(ctypes.c_long(call), attributes, *arguments)) < 0:
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
            stack.callback(os.close, descriptor)
            descriptors.append(descriptor)
    return lambda: sum(struct.unpack("=Q", os.read(each, 8))[0] for each in descriptors)


def _threads(pids: list[int]) -> list[Path]:
    return [thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()]
