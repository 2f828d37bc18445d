from __future__ import annotations

import functools
import importlib
import json
import subprocess
import sys

import pytest

from containers import CHART
from harness import ROOT, Build, execute


@pytest.fixture(scope="session")
def current() -> Build:
    return Build.current()


@pytest.fixture(scope="session")
def tool():
    """A function that returns the path of a program, and installs the program if necessary."""

    @functools.cache
    def find(program: str) -> str:
        return subprocess.check_output([ROOT / "scripts/tool.sh", program], text=True).strip()

    return find


@pytest.fixture(scope="session")
def yaml():
    directory = ROOT / "target/deploy-tools/pyyaml-6.0.5"
    if not directory.exists():
        pip = [sys.executable, "-m", "pip", "install", "--target", str(directory)]
        execute([*pip, "PyYAML==6.0.5"])
    sys.path.append(str(directory))
    return importlib.import_module("yaml")


@pytest.fixture
def render(tool, yaml, tmp_path):
    """A function that lints the chart, and returns its validated manifests by `kind_of`."""

    def render(values, *more):
        file, rendered = tmp_path / "values.json", tmp_path / "rendered.yaml"
        file.write_text(json.dumps(values))
        flags = [CHART, "--namespace", "shop", "--values", str(file), *more]
        execute([tool("helm"), "lint", "--strict", *flags])
        rendered.write_text(execute([tool("helm"), "template", "annulet", *flags]).stdout)
        validated = execute([tool("kubernetes-validate"), "--strict", str(rendered)]).stdout
        manifests = {kind_of(one): one for one in yaml.safe_load_all(rendered.read_text())}
        assert validated.count("passed for resource") == len(manifests), validated
        return manifests

    return render


def kind_of(manifest):
    """Such as `Service` for the nodes, and `Service-gateway` for the gateway."""
    return manifest["kind"] + manifest["metadata"]["name"].removeprefix("annulet")
