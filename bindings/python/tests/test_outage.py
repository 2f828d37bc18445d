"""The circuit breaker in a process and in its forked child."""

from __future__ import annotations

import subprocess
import sys
from typing import Any

from servers import stopped
from test_processes import PATIENCE

PROGRAM = """
import annulet.sync, os, sys

def calls_until_rejected():
    client = annulet.sync.connect(profile=sys.argv[1], lazy=True, timeout=0.3, circuit_breaker=True)
    for calls in range(1, 50):
        try:
            client.bucket("default").put("k", "v")
        except annulet.Unavailable as error:
            if "circuit breaker" in str(error):
                print(calls > 1, error.outcome, flush=True)
                return client

parent = calls_until_rejected()
if os.fork() == 0:
    calls_until_rejected()
    os._exit(0)
os.wait()
"""


def test_a_forked_process_opens_its_own_breaker(testbed: dict[str, Any]) -> None:
    command = [sys.executable, "-c", PROGRAM, testbed["profiles"]["lonely"]]
    with stopped(testbed):
        output = subprocess.check_output(command, text=True, timeout=PATIENCE)
    assert output.splitlines() == ["True not_applied"] * 2
