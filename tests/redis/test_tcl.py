"""Redis's own test units, against strong buckets."""

from __future__ import annotations

import os
from collections import defaultdict
from pathlib import Path

import pytest
import tomllib

from harness import ROOT, Cluster, execute
from servers import HOST, SEED, Server, create_bucket, run_gateway, tool

HERE = Path(__file__).parent
UNITS = tomllib.loads((HERE / "tcl_exclusions.toml").read_text())
ATTEMPTS = 3


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("redis")
    archive = execute([str(ROOT / "scripts/redis-source.sh")], timeout=600).stdout.strip()
    execute(["tar", "-xzf", archive, "--strip-components=1"], cwd=root)
    helper = root / "tests/test_helper.tcl"
    definitions, start, main = helper.read_text().rpartition("if {$::client} {")
    assert start
    helper.write_text(definitions + (HERE / "runner.tcl").read_text() + start + main)
    # This unit would first run every test with Redis functions instead of scripts.
    scripting = root / "tests/unit/scripting.tcl"
    scripting.write_text(scripting.read_text().replace("is_eval {0 1}", "is_eval {1}"))
    return root


def run_unit(source: Path, unit: str, gateway: Server, skip: list[str]) -> dict[str, list[str]]:
    """Returns the names of the tests by status."""
    (source / "skip").write_text("\n".join(skip))
    flags = f"--client 0 --host {HOST} --port {gateway.port} --skipfile skip --durable"
    command = [tool("tclsh"), "tests/test_helper.tcl", *flags.split(), "--ignore-encoding"]
    if tag := UNITS[unit].get("denied_tag"):
        command += ["--tags", f"-{tag}"]
    env = os.environ | {"UNIT": f"unit/{unit}", "SEED": str(SEED)}
    printed = execute(command, env, cwd=source, timeout=1200).stdout
    print(printed)
    results = defaultdict(list)
    for line in printed.splitlines():
        fields = line.split("\t", 2)
        results[fields[0]].append(fields[-1].partition(" in tests/unit/")[0])
    assert results["done"], "the unit did not finish"
    return results


@pytest.mark.parametrize("unit", UNITS)
def test_a_unit_passes_except_for_its_listed_tests(
    cluster: Cluster, source: Path, unit: str
) -> None:
    listed = UNITS[unit]
    skip = [name for names in listed["excluded"].values() for name in names]
    if not os.environ.get("SLOW_TCL"):
        skip += listed.get("slow", [])
    timed = set(listed.get("timed", []))
    never_passed = set(timed)
    databases = [f"--db={number}={create_bucket(cluster)}" for number in (9, 10)]
    with run_gateway(cluster, *databases) as gateway:
        for _ in range(ATTEMPTS):
            results = run_unit(source, unit, gateway, skip)
            assert set(results["err"]) <= timed
            never_passed -= set(results["ok"])
            if not never_passed:
                break
    assert not never_passed
    assert set(results["skip"]) == set(skip)
    assert len(results["ignore"]) == listed.get("ignored_blocks", 0)
    assert len(results["ok"]) >= listed["passing_min"] - len(results["err"])
