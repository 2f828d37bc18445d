"""The release workflow, and the linker arguments that only its other platforms need."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from harness import ROOT, execute

WORKFLOW = ROOT / ".github/workflows/release.yml"
# Prints the linker arguments of the Swift training build on macOS.
MACOS_ARGUMENTS = """
import sys, train
from unittest.mock import MagicMock
sys.platform = "darwin"
def show(words, *_, **__):
    print(*(word for flag, word in zip(words, words[1:]) if flag == "-Xlinker"))
train.execute = show
train.train_client(MagicMock(), "swift")
"""


def test_actionlint_accepts_the_release_workflow(tool):
    execute([tool("actionlint"), str(WORKFLOW)])


def test_a_mach_o_linker_accepts_the_arguments_of_the_training_build():
    sysroot = Path(execute(["rustc", "--print", "sysroot"]).stdout.strip())
    (linker,) = sysroot.glob("lib/rustlib/*/bin/gcc-ld/ld64.lld")
    env = {"PYTHONPATH": f"{ROOT}/scripts/pgo:{ROOT}/tests/support"}
    arguments = execute([sys.executable, "-B", "-c", MACOS_ARGUMENTS], env).stdout.split()
    options = ["-arch", "arm64", "-platform_version", "macos", "13.0", "13.0", "-o", "/dev/null"]
    done = subprocess.run([linker, *options, *arguments], capture_output=True, text=True)
    assert "undefined symbol: __llvm_profile_runtime" in done.stderr.replace("___", "__")


@pytest.mark.skipif(sys.platform != "linux", reason="uses Debian's cross compiler")
def test_gnu_ld_links_the_profiler_of_the_training_build_on_arm64(tool, tmp_path):
    arguments = re.findall(r"-Clink-arg=(\S+)", (ROOT / "scripts/pgo.sh").read_text())
    source = "int one() { return 1; } int (*volatile call)() = one; int main() { return call(); }"
    (tmp_path / "a.c").write_text(source)
    compiler = tool("aarch64-linux-gnu-gcc")
    profiled = ["-O3", "-fprofile-generate", "-fprofile-update=prefer-atomic"]
    execute([compiler, *profiled, "-c", "a.c"], cwd=tmp_path)
    # rustc puts its `link-arg`s after the system libraries.
    system = ["-fuse-ld=bfd", "-nodefaultlibs", "-lgcc_s", "-lm", "-lc"]
    execute([compiler, "a.o", *system, *arguments], cwd=tmp_path)
