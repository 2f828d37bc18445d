"""The builds of scripts/pgo.sh that run without a profile. `make packages` runs the others."""

import os
import subprocess

import pytest

from harness import ROOT

# A compiler of an LLVM version for which no llvm-profdata exists.
RUSTC = """#!/bin/sh
case $1 in
-vV) printf 'host: x86_64-unknown-linux-gnu\\nLLVM version: 0.1.0\\n' ;;
*) echo /nonexistent ;;
esac
"""


@pytest.fixture
def build(tmp_path):
    """Runs a command that prints its compiler flags, on a machine without llvm-profdata."""
    for name, script in {"rustc": RUSTC, "micromamba": "#!/bin/sh\nexit 1\n"}.items():
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)

    def run(**env):
        defaults = {
            "PATH": f"{tmp_path}:{os.environ['PATH']}",
            "ANNULET_CACHE": str(tmp_path),
            "CARGO_TARGET_DIR": str(tmp_path),
            "RUSTFLAGS": "-Cown",
        }
        command = [ROOT / "scripts/pgo.sh", "python", "printenv", "RUSTFLAGS"]
        return subprocess.run(
            command, env=defaults | env, capture_output=True, text=True, check=True, timeout=60
        )

    return run


def test_pgo_can_be_turned_off(build):
    result = build(PGO="no")
    assert (result.stdout, result.stderr) == ("-Cown\n", "")


def test_a_build_without_llvm_profdata_runs_and_says_so(build):
    result = build()
    assert result.stdout == "-Cown\n"
    assert "without PGO, which needs llvm-profdata 0" in result.stderr


def test_a_build_in_a_path_with_a_space_runs_and_says_so(build, tmp_path):
    result = build(CARGO_TARGET_DIR=str(tmp_path / "my target"))
    assert result.stdout == "-Cown\n"
    assert "a path with a space" in result.stderr


@pytest.mark.parametrize(("target", "cause"), [("target", "llvm-profdata"), ("my target", "space")])
def test_a_build_that_requires_pgo_fails_without_it(build, tmp_path, target, cause):
    with pytest.raises(subprocess.CalledProcessError) as failed:
        build(PGO="yes", CARGO_TARGET_DIR=str(tmp_path / target))
    assert not failed.value.stdout
    assert cause in failed.value.stderr
