"""The tutorial, the recipes and the concept pages run as written, and print what they show."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Timer
from typing import Any

import pytest
from test_processes import PATIENCE, run

DOCS = Path(__file__).parents[3] / "docs"


@pytest.fixture(autouse=True)
def terminal(testbed: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty directory, with the binary and this Python on the PATH and no cluster configured."""
    for program in (testbed["move"][0], sys.executable):
        monkeypatch.setenv("PATH", str(Path(program).absolute().parent), prepend=os.pathsep)
    for name in [name for name in os.environ if name.startswith("ANNULET_")]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)


def blocks(page: Path, language: str) -> list[str]:
    return re.findall(rf"(?s)```{language}\n(.*?)```", page.read_text())


def shell(command: str, *, fails: bool = False) -> str:
    done = subprocess.run(["sh", "-ec", command], capture_output=True, text=True, timeout=PATIENCE)
    assert bool(done.returncode) == fails, f"{command}: {done.stdout}{done.stderr}"
    return done.stderr if fails else done.stdout


@contextmanager
def dev() -> Iterator[str]:
    """Runs `annulet dev` on free ports, yields its output once it is ready, and presses Ctrl-C."""
    command = ["annulet", "dev", "--port", "0", "--exit-with-stdin"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        watchdog = Timer(2 * PATIENCE, process.kill)
        watchdog.start()
        try:
            assert process.stdout
            printed = b""
            while b"ready " not in printed and (line := process.stdout.readline()):
                printed += line
            yield printed.decode()
        finally:
            process.send_signal(signal.SIGINT)
            process.wait()
            watchdog.cancel()


def test_the_tutorial_installs_with_the_commands_that_the_package_tests_run() -> None:
    assert blocks(DOCS / "start.md", "sh")[1] in blocks(DOCS / "operations/packages.md", "sh")


def test_the_tutorial_prints_what_it_shows() -> None:
    (program,) = blocks(DOCS / "start.md", "python")
    Path("hello.py").write_text(program)
    steps = re.split(r"(?m)^\$ ", "".join(blocks(DOCS / "start.md", "console")))[1:]
    assert steps[0].startswith("annulet dev\n")
    with ExitStack() as cluster:
        for step in steps:
            command, shown = step.split("\n", 1)
            if command == "annulet dev":
                cluster.close()
                printed = cluster.enter_context(dev())
                (pid,) = re.findall(r"node 2 pid=(\d+)", printed)
            else:
                printed = shell(command.replace("PID", pid), fails=shown.startswith("error"))
            pattern = ".*".join(map(re.escape, shown.strip().split("...")))
            assert re.fullmatch(pattern, printed.strip(), re.DOTALL), f"{command}: {printed}"


def test_the_example_of_the_readme_runs() -> None:
    (program,) = blocks(DOCS.parent / "README.md", "python")
    with dev():
        assert run(program, ".annulet/profile.toml") == "Ada Lovelace\n"


def test_every_recipe_prints_what_it_shows() -> None:
    recipes = sorted(DOCS.glob("recipes/*.md"))
    assert len(recipes) >= 5
    with dev():
        for page in recipes:
            (setup,), (program,), (shown,) = (blocks(page, k) for k in ("sh", "python", "text"))
            shell(setup)
            assert run(program, ".annulet/profile.toml") == shown, page.name


def test_every_concept_page_starts_with_an_example_that_prints_what_it_shows() -> None:
    pages = [DOCS / "consistency.md", *sorted(DOCS.glob("concepts/*.md"))]
    assert len(pages) >= 8
    with dev():
        for page in pages:
            assert "```python" in page.read_text().split("\n## ")[0], page.name
            (program,), (shown,) = blocks(page, "python"), blocks(page, "text")
            shell("".join(blocks(page, "sh")))
            assert run(program, ".annulet/profile.toml") == shown, page.name


def test_the_command_reference_matches_the_help() -> None:
    shell(f"python '{DOCS.parent}/scripts/docs/cli_reference.py' --check \"$(command -v annulet)\"")
