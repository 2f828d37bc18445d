"""`memoize` with the deferred annotations of Python 3.14 and later."""

from __future__ import annotations

import os
from pathlib import Path

import annulet
from harness import ROOT, execute

PROGRAM = """
from dataclasses import dataclass
from typing import TYPE_CHECKING
from annulet.caching import memoize

if TYPE_CHECKING:
    from sqlite3 import Connection

URL, calls = "annulet:///cache?timeout_ms=30000", []

@memoize(URL, "later:{number}")
def load(database: Connection, number: int) -> User:
    calls.append(number)
    return User("Ada")

@memoize(URL, "nested:{number}")
def team(number: int) -> list[User] | None:
    calls.append(number)
    return [User("Ada")]

@dataclass
class User:
    name: str

def enclosed():
    @memoize(URL, "enclosed")
    def load() -> Local:
        calls.append(9)
        return Local(1)

    @dataclass
    class Local:
        number: int

    assert load() == load() == Local(1)

assert load(None, 7) == load(None, 7) == User("Ada")
assert team(8) == team(8) == [User("Ada")]
enclosed()
assert calls == [7, 8, 9], calls
"""


def test_an_annotation_can_name_a_class_that_is_not_defined_yet(tmp_path: Path) -> None:
    python = execute([str(ROOT / "scripts/tool.sh"), "python3.15"], timeout=600).stdout.strip()
    (tmp_path / "annulet").symlink_to(annulet.__path__[0])
    execute([python, "-B", "-c", PROGRAM], os.environ | {"PYTHONPATH": str(tmp_path)})
