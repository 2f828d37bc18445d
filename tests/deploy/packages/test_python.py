import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness import ROOT
from installs import PYTHON_PROGRAM, VERSION, check_licenses, documented, package

WHEEL = "annulet-*-cp310-abi3-*.whl"
# Cargo's 1.0.0-rc.1 is Python's 1.0.0rc1.
SDIST = "annulet-{}.tar.gz".format(re.sub(r"-([a-z]+)\.?", r"\1", VERSION))
# Fails for an interpreter that cannot create environments, or that needs another wheel.
PROBE = """
import ensurepip, sys, sysconfig, venv
assert sys.implementation.name == "cpython" and not sysconfig.get_config_var("Py_GIL_DISABLED")
"""


def other_pythons():
    """One interpreter of each other version from 3.10, on the PATH or installed by pyenv."""
    directories = [Path(directory) for directory in os.get_exec_path()]
    if shutil.which("pyenv"):
        pyenv = subprocess.check_output(["pyenv", "root"], text=True).strip()
        directories += Path(pyenv).glob("versions/*/bin")
    found = {}
    for directory in directories:
        for python in directory.glob("python3.[1-9][0-9]"):
            is_new = python.name not in (*found, f"python3.{sys.version_info.minor}")
            if is_new and not subprocess.run([python, "-c", PROBE], capture_output=True).returncode:
                found[python.name] = python
    return [pytest.param(python, id=name) for name, python in sorted(found.items())]


@pytest.mark.parametrize("python", [pytest.param(sys.executable, id="python3"), *other_pythons()])
def test_the_wheel_reads_and_writes(python, project, stored):
    project.run(python, "-m", "venv", ".venv")
    project.run(".venv/bin/pip", "install", "--no-index", package(WHEEL))
    project.run(".venv/bin/python", "-c", PYTHON_PROGRAM)
    assert stored() == "python"
    (info,) = project.path.glob(".venv/lib/*/site-packages/annulet-*.dist-info")
    assert info.name.startswith("annulet-" + re.split("[-+]", VERSION)[0])
    check_licenses((info / "licenses/LICENSE-THIRD-PARTY").read_text(), "pyo3", "rustls")


def test_the_cli_wheel_installs_the_binary(project):
    project.run(sys.executable, "-m", "venv", ".venv")
    project.run(".venv/bin/pip", "install", "--no-index", package("annulet_cli-*.whl"))
    project.check_cli(".venv/bin/annulet")
    (licenses,) = project.path.glob(".venv/**/annulet_cli-*/licenses/LICENSE-THIRD-PARTY")
    check_licenses(licenses.read_text(), "librocksdb-sys", "rustls")


def test_both_wheels_give_a_project_the_pytest_fixtures(project):
    project.download(WHEEL, "annulet_cli-*.whl")
    project.shell(documented("pip install annulet-"))
    project.run(".venv/bin/pip", "install", f"pytest=={pytest.__version__}")
    example = documented("def test_stores_a_user", ROOT / "bindings/python/README.md")
    project.write("test_example.py", example)
    assert " passed" in project.run(".venv/bin/pytest")


def test_the_sdist_builds_and_installs(project, stored):
    project.run(sys.executable, "-m", "venv", ".venv")
    project.run(".venv/bin/pip", "install", package(SDIST))
    project.run(".venv/bin/python", "-c", PYTHON_PROGRAM)
    assert stored() == "python"
