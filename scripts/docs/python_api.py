"""Runs pdoc on the installed package: python_api.py DESTINATION."""

import importlib
import runpy
import shutil
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory


def main(destination: str, scratch: Path) -> None:
    # pdoc executes the stubs, which have forward references, so it gets a copy that defers them.
    package = scratch / "annulet"
    shutil.copytree(Path(sysconfig.get_path("platlib"), "annulet"), package)
    for stub in package.glob("*.pyi"):
        stub.write_text(f"from __future__ import annotations\n{stub.read_text()}")
    sys.path.insert(0, str(scratch))

    for module in ("annulet", "annulet.sync"):
        for value in vars(importlib.import_module(module)).values():
            if isinstance(value, type):
                adopt_calls(value)

    # pdoc documents the submodules in `__all__`, which has only `sync`.
    names = sorted({file.stem for file in package.glob("[a-z]*.py")} - {"sync"})
    sys.modules["annulet"].__all__.extend(names)
    sys.argv = ["pdoc", "--no-show-source", "--output-directory", destination, "annulet"]
    runpy.run_module("pdoc", run_name="__main__")


def adopt_calls(cls: type) -> None:
    """Copies the methods of private bases such as `BucketCalls`, which pdoc would omit."""
    for base in cls.__mro__[1:]:
        if base.__name__.endswith("Calls"):
            for name, member in vars(base).items():
                if not name.startswith("_") and name not in vars(cls):
                    setattr(cls, name, member)


if __name__ == "__main__":
    with TemporaryDirectory() as directory:
        main(sys.argv[1], Path(directory))
