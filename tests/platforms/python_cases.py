"""Runs the conformance cases with both Python clients, without pytest, on any platform."""

import asyncio
import gc
import json
import os
import sys
import warnings
from pathlib import Path

import annulet
import annulet.sync
import annulet.testing
from conformance import Runner


async def run_cases(testbed, cases, name, module):
    runner, failures = Runner(testbed, name, module), 0
    for number, case in enumerate(cases):
        try:
            await runner.run_case(number, case)
        except AssertionError as error:
            print(f"FAILED {case['name']}: {error!a}", flush=True)
            failures += 1
    await runner.close()
    print(f"{name}: {len(cases) - failures} of {len(cases)} cases passed", flush=True)
    return failures


async def check_loop(profile):
    """Results arrive although the program has cancelled every other task."""
    async with annulet.connect(profile=profile, timeout=60) as client:
        bucket = client.bucket("default")
        await asyncio.gather(*(bucket.put(f"loop-{n}", "v") for n in range(50)))
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        assert (await asyncio.wait_for(bucket.get("loop-0"), 60)).value == b"v"


def check_windows(profile):
    for factory in (asyncio.ProactorEventLoop, asyncio.SelectorEventLoop):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            asyncio.run(check_loop(profile), loop_factory=factory)
            gc.collect()
        assert [str(warning.message) for warning in caught] == []
    try:
        with annulet.testing.local_cluster():
            raise AssertionError("a cluster has started")
    except annulet.testing.StartError as error:
        assert "WSL" in str(error)


def main():
    testbed = json.loads(Path(os.environ["ANNULET_TESTBED"]).read_text())
    cases = json.loads(Path(testbed["cases"]).read_text(encoding="utf-8"))["cases"]
    if sys.platform == "win32":
        check_windows(testbed["profiles"]["main"])
    failures = asyncio.run(run_cases(testbed, cases, "python", annulet))
    # The last case has killed its node, so the second run gets the spare one.
    for kind in ("profiles", "servers"):
        testbed[kind]["doomed"] = testbed[kind]["spare"]
    return failures + asyncio.run(run_cases(testbed, cases, "python-sync", annulet.sync))


sys.exit(bool(main()))
