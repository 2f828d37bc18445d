"""The type stubs match the implementation."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from textwrap import indent

from test_tutorial import DOCS, blocks

PACKAGE = Path(__file__).parent.parent


def run(*words: str, cwd: Path = PACKAGE) -> None:
    done = subprocess.run(
        [sys.executable, *words], cwd=cwd, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_stubs_and_the_tests_are_strictly_typed() -> None:
    run("-m", "mypy")


def test_the_stubs_are_those_of_what_is_there(tmp_path: Path) -> None:
    allowed = tmp_path / "allowed"
    # Allow the package's private names, and the attributes that Python adds to classes.
    allowed.write_text(
        "annulet\\._annulet\\..*\nannulet\\._(calls|async)(\\..*)?\n.*\\.__(slots|hash|doc)__\n"
    )
    run(
        "-c",
        # From Python 3.12, stubtest would take a marked method for an `async def`.
        "import inspect; inspect.markcoroutinefunction = lambda function: function\n"
        "from mypy.stubtest import main; raise SystemExit(main())",
        "annulet",
        "--allowlist",
        str(allowed),
        "--ignore-unused-allowlist",
        cwd=tmp_path,
    )


def test_the_types_of_the_blocking_client_are_made_from_the_others() -> None:
    made = subprocess.run(
        [sys.executable, str(PACKAGE / "tools" / "sync_stub.py")],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    stub = PACKAGE / "python" / "annulet" / "sync.pyi"
    assert stub.read_text() == made, "run tools/sync_stub.py --write"


# The names that the manual's fragments take for granted.
PRELUDE = """
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any
import annulet, annulet.sync, flask
publish: Any
render: Any
report: Any
app: flask.Flask
flags: annulet.Bucket
pages: annulet.Bucket
chats: annulet.sync.Bucket
users: annulet.sync.Bucket
"""
INVALIDATION = """
from typing_extensions import assert_type
from annulet import Written
from annulet.caching import invalidate
async def example() -> None:
    assert_type(await invalidate(example), Written)
    assert_type(invalidate(len, "key"), Written)
"""


def test_the_examples_of_the_manual_pass_the_type_checker(tmp_path: Path) -> None:
    pages = [*DOCS.rglob("*.md"), DOCS.parent / "README.md", PACKAGE / "README.md"]
    examples = [(page.stem, block) for page in pages for block in blocks(page, "python")]
    assert len(examples) > 30
    for number, (page, block) in enumerate(examples):
        # Such an example does not check whether the key that it has just written exists.
        reads_back = ".get(" in block and ".put" in block
        flags = "# mypy: disable-error-code=union-attr\n" if reads_back else ""
        client = "annulet.Client" if "await " in block else "annulet.sync.Client"
        function = f"async def example() -> None:\n{indent(block, '    ')}"
        text = f"{flags}{PRELUDE}client: {client}\n{function}"
        (tmp_path / f"{page.replace('-', '_')}_{number}.py").write_text(text)
    (tmp_path / "mypy.ini").write_text(
        "[mypy]\n[mypy-flask_limiter.*]\nignore_missing_imports = true"
    )
    (tmp_path / "invalidation.py").write_text(INVALIDATION)
    run("-m", "mypy", "--check-untyped-defs", ".", cwd=tmp_path)
