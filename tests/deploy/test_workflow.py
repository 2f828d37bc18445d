"""The workflows, and what only GitHub, other platforms or a registry need."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness import ROOT, execute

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
# Stands for the CLI in a Debian package, which needs an ELF binary that writes a man page.
CLI = """
#include <unistd.h>
int main(int count, char **words) {
    char *script = "[ $1 != man ] || install -D /dev/null $2/annulet.1";
    return execlp("sh", "sh", "-c", script, words[1], words[2], words[3], NULL);
}
"""


@pytest.mark.parametrize("name", ["ci", "release"])
def test_actionlint_accepts_the_workflow(tool, name):
    execute([tool("actionlint"), str(ROOT / f".github/workflows/{name}.yml")])


@pytest.mark.skipif(not shutil.which("dpkg-shlibdeps"), reason="builds a Debian package")
def test_a_pre_release_has_a_tilde_in_its_debian_version_but_not_in_its_file_name(tmp_path):
    for directory in ["scripts/packages", "deploy/deb", "cli/src/ui/assets/vendor"]:
        shutil.copytree(ROOT / directory, tmp_path / directory)
    for name in ["LICENSE", "CHANGELOG.md"]:
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "scripts/licenses.py").symlink_to(shutil.which("true"))
    (tmp_path / "Cargo.toml").write_text('[workspace.package]\nversion = "1.0.0-rc.1"\n')
    (tmp_path / "cli.c").write_text(CLI)
    execute(["cc", "cli.c", "-o", "annulet"], cwd=tmp_path)
    env = {"PREBUILT_CLI": str(tmp_path / "annulet"), "ANNULET_DIST": str(tmp_path / "dist")}
    execute([str(tmp_path / "scripts/packages/deb.sh")], env)
    (package,) = (tmp_path / "dist").iterdir()
    assert re.fullmatch(r"annulet_1\.0\.0-rc\.1_\w+\.deb", package.name)
    assert execute(["dpkg-deb", "--field", str(package), "Version"]).stdout == "1.0.0~rc.1\n"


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


@pytest.mark.parametrize("kind", ["main", "native", "cli"])
def test_every_npm_package_names_the_repository_of_the_main_one(kind, tmp_path):
    script, repository = "scripts/packages/npm-manifest.mjs", "https://example.net/annulet.git"
    for path in [script, "bindings/node/platform.cjs"]:
        (tmp_path / path).parent.mkdir(parents=True)
        shutil.copy(ROOT / path, tmp_path / path)
    main = json.loads((ROOT / "bindings/node/package.json").read_text())
    main["repository"] = repository
    (tmp_path / "bindings/node/package.json").write_text(json.dumps(main))
    printed = execute(["node", script, kind], cwd=tmp_path).stdout
    assert json.loads(printed)["repository"] == repository
