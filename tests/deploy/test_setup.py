"""Each target of the Makefile asks only for the tools that it uses."""

import os
import re

import pytest

from harness import ROOT, execute


@pytest.mark.parametrize(
    ("target", "needs_node"),
    [("demo", False), ("quick-python", False), ("test-python", False), ("test-node", True)],
)
def test_an_old_node_stops_only_the_targets_that_run_node(tmp_path, target, needs_node):
    (tmp_path / "node").write_text("#!/bin/sh\necho 18.19.0\n")
    (tmp_path / "node").chmod(0o755)
    env = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    planned = execute(["make", "--dry-run", target], cwd=ROOT).stdout
    checks = re.findall(r"scripts/setup\.sh.*", planned)
    assert checks
    errors = [execute(check.split(), env, code=None, cwd=ROOT).stderr for check in checks]
    assert any("Node 26" in error for error in errors) == needs_node
