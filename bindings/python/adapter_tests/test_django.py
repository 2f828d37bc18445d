"""Django's cache and session tests."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from upstream import directory

# README.md gives the reasons.
EXCLUDED = {"test_cull", "test_zero_cull", "test_cull_delete_when_store_empty"}


def test_the_suites_of_django_pass(tmp_path: Path) -> None:
    # The runner installs only the test apps that its labels name, and `-k` selects our classes.
    labels = ["cache", "sessions_tests", "django_suite", "-k", "django_suite."]
    runner = [sys.executable, str(directory("django") / "runtests.py")]
    done = subprocess.run(
        [*runner, "--parallel", "1", "--verbosity", "2", *labels],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=1200,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    (count,) = re.findall(r"(?m)^Ran (\d+) tests", done.stderr)
    print(f"Django ran {count} tests")
    assert int(count) > 400
    assert set(re.findall(r"(?m)^(\w+) \(.* skipped ", done.stderr)) == EXCLUDED
    assert done.stderr.count(" skipped ") == 3 * len(EXCLUDED)
