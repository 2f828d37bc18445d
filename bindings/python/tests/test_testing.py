"""`annulet.testing` and the pytest plugin, as a project that depends on the package uses them."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from annulet import testing
from annulet.testing import StartError, local_cluster
from test_processes import PATIENCE

PACKAGE = Path(__file__).parents[1]


@pytest.fixture(autouse=True)
def project(
    testbed: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Path]:
    """An empty project with the plugin. No test may leave a process or a temporary file."""
    temporary, site = tmp_path / "temporary files", tmp_path / "site"
    temporary.mkdir()
    site.mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ANNULET_BIN", testbed["move"][0])
    monkeypatch.setenv("PYTHONPATH", str(site))
    monkeypatch.setenv("TMPDIR", str(temporary))
    yield tmp_path
    await_cleanup(tmp_path)


def distribution(site: Path, name: str, file: str) -> Path:
    info = site / f"{name.replace('-', '_')}-0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Name: {name}\nVersion: 0\n")
    (info / "RECORD").write_text(f"{file},,\n")
    return info


def leftovers(project: Path) -> list[Path]:
    """Temporary files, and the processes other than Python that have that temporary directory."""
    temporary = project / "temporary files"
    found = list(temporary.iterdir())
    for environment in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            is_python = environment.with_name("comm").read_text().startswith("python")
            if f"TMPDIR={temporary}\0".encode() in environment.read_bytes() and not is_python:
                found.append(environment.parent)
    return found


def await_cleanup(project: Path) -> None:
    deadline = time.monotonic() + PATIENCE
    while found := leftovers(project):
        assert time.monotonic() < deadline, found
        time.sleep(0.02)


def run_pytest(tests: str, *options: str, before: str = "") -> str:
    Path("test_user.py").write_text(textwrap.dedent(tests))
    main = f"{before}\nimport pytest; pytest.main()"
    command = [sys.executable, "-c", main, "-Werror", "--strict-markers", "test_user.py", *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    return done.stdout + done.stderr


def program(path: Path, script: str) -> str:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return str(path)


def start_error(**options: Any) -> str:
    with pytest.raises(StartError) as raised, local_cluster(**options):
        pass
    return str(raised.value)


def readme_examples() -> list[str]:
    section = (PACKAGE / "README.md").read_text().split("\n## Testing\n")[1].split("\n## ")[0]
    return re.findall(r"```python\n(.*?)```", section, re.DOTALL)


def test_tests_share_a_cluster_and_get_buckets_of_their_own(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Settings for another cluster, which neither the nodes nor the clients may use.
    monkeypatch.setenv("ANNULET_PROFILE", "missing.toml")
    monkeypatch.setenv("ANNULET_SERVER_CA", "missing.pem")
    tests = """
        import os

        @pytest.mark.parametrize("attempt", range(2))
        def test_isolation(annulet_bucket, annulet_client, annulet_cluster, attempt):
            assert len(annulet_cluster.seeds) == len(annulet_cluster.pids) == 3
            assert os.environ["ANNULET_PROFILE"] == "missing.toml"
            assert {b.name for b in annulet_client.buckets()} == {"default", annulet_bucket.name}
            assert list(annulet_bucket.scan()) == []
            annulet_bucket.put("key", "value")
            annulet_client.close()

        def test_deleting_the_bucket(annulet_bucket, annulet_client):
            annulet_client.delete_bucket(annulet_bucket.name)

        @pytest.mark.annulet_bucket("strong")
        def test_positional_option(annulet_bucket): ...
    """
    output = run_pytest(readme_examples()[0] + textwrap.dedent(tests))
    assert " 7 passed, 1 error in " in output, output
    assert "annulet_bucket takes keyword arguments" in output
    assert not leftovers(project)


def test_the_readme_example_without_pytest_runs(project: Path) -> None:
    exec(readme_examples()[1], {})
    assert not leftovers(project)


def test_a_project_that_uses_no_fixture_does_not_import_the_package() -> None:
    output = run_pytest("""
        import sys

        def test_modules():
            assert [name for name in sys.modules if "annulet" in name] == ["pytest_annulet"]
    """)
    assert " 1 passed in " in output, output


def test_the_package_can_be_imported_before_pytest_starts(project: Path) -> None:
    # Python lists only the files of a distribution that exist.
    (project / "site/annulet").symlink_to(Path(testing.__file__).parent)
    output = run_pytest("def test_nothing(): ...", before="import annulet")
    assert " 1 passed in " in output, output


@pytest.mark.parametrize(
    ("nodes", "message"),
    [
        ("1", "ANNULET_BIN is 'missing', which is not an executable file"),
        ("65", "nodes must be a whole number from 1 to 64, not 65"),
        ("many", "annulet_nodes must be a whole number, not 'many'"),
    ],
)
def test_pytest_reports_a_failed_start_without_a_traceback(
    nodes: str, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ANNULET_BIN", "missing")
    output = run_pytest("def test_it(annulet_client): ...", "-o", f"annulet_nodes={nodes}")
    assert f"_\n{message}\n=" in output, output


def test_the_binary_comes_from_the_variable_then_the_wheel_then_the_path(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program(project / "path/annulet", "echo from the path")
    monkeypatch.setenv("PATH", str(project / "path"), prepend=os.pathsep)
    monkeypatch.syspath_prepend(project / "site")
    distribution(project / "site", "annulet-cli", "../bin/annulet")
    program(project / "bin/annulet", "echo from the wheel")
    monkeypatch.setenv("ANNULET_BIN", program(project / "given", "echo from the variable"))
    assert start_error().endswith("from the variable")
    monkeypatch.delenv("ANNULET_BIN")
    assert start_error().endswith("from the wheel")
    (project / "bin/annulet").unlink()
    assert start_error().endswith("from the path")
    monkeypatch.setenv("PATH", str(project / "bin"))
    assert start_error().startswith("cannot find the `annulet` binary: install")


def test_a_failed_start_reports_the_error_of_the_command(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = f'TMPDIR=$TMPDIR/missing exec "{os.environ["ANNULET_BIN"]}" "$@"'
    monkeypatch.setenv("ANNULET_BIN", program(project / "broken", script))
    assert re.search(r"status [1-9] before it was ready\ncannot create a temporary", start_error())


def test_a_start_that_hangs_times_out(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ANNULET_BIN", program(project / "hanging", "sleep 600"))
    assert "was not ready after 0.1 s" in start_error(timeout=0.1)


@pytest.mark.parametrize("options", [{"nodes": 0}, {"nodes": "3"}, {"timeout": float("nan")}])
def test_invalid_options_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=f"{next(iter(options))} must"), local_cluster(**options):
        pass


def test_killing_the_process_group_of_pytest_leaves_nothing(project: Path) -> None:
    tests = """
        import os, signal

        def test_it(annulet_bucket):
            os.write(1, b"started")
            os.killpg(os.getpid(), signal.SIGKILL)
    """
    output = run_pytest(tests, "-s", "-o", "annulet_nodes=1", before="import os; os.setsid()")
    assert output.endswith("started"), output
    await_cleanup(project)


def test_forked_children_neither_stop_the_cluster_nor_keep_it_running(project: Path) -> None:
    script = """
        import os, signal, sys
        from annulet.testing import local_cluster

        with local_cluster(nodes=1) as cluster:
            with cluster.bucket() as bucket:
                if os.fork() == 0:
                    sys.exit()
                assert os.wait()[1] == 0
                bucket.put("key", "value")
            if os.fork() == 0:
                sys.stdin.read()
                os._exit(0)
            os.kill(os.getpid(), signal.SIGKILL)
    """
    command = [sys.executable, "-c", textwrap.dedent(script)]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as parent:
        assert parent.wait(PATIENCE) == -signal.SIGKILL
        await_cleanup(project)
