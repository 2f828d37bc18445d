"""Installs a platform's package into an empty project, and runs the conformance cases with it.

Usage: annulet-fixture python run.py PACKAGES arm64|musl|windows python|node
"""

import json
import os
import shutil
import socketserver
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

HERE = Path(__file__).absolute().parent
BINDINGS = HERE.parents[1] / "bindings"
sys.path.insert(0, str(BINDINGS / "python/tests"))
from servers import send  # noqa: E402

# The wheel's tag, and the npm package's platform.
PLATFORMS = {
    "arm64": ("manylinux_2_34_aarch64", "linux-arm64-gnu"),
    "musl": ("musllinux_1_2_x86_64", "linux-x64-musl"),
    "windows": ("win_amd64", "win32-x64"),
}
TESTBED = json.loads(Path(os.environ["ANNULET_TESTBED"]).read_text())


class SignalRelay(socketserver.StreamRequestHandler):
    """Signals a node of the testbed for a program under Wine, which cannot."""

    def handle(self):
        process, name = self.rfile.readline().decode().split()
        assert int(process) in TESTBED["servers"].values()
        send(int(process), name)
        self.wfile.write(b"\n")


def install_python(packages, tag, project):
    options = f"--quiet --no-index --no-compile --only-binary :all: --platform {tag}".split()
    places = ["--find-links", packages, "--target", project]
    subprocess.run(
        [sys.executable, "-m", "pip", "install", *options, *places, "annulet"], check=True
    )
    for file in ["conformance.py", "servers.py"]:
        shutil.copy(BINDINGS / "python/tests" / file, project)
    return Path(shutil.copy(HERE / "python_cases.py", project)).name


def install_node(packages, platform, project):
    (native,) = packages.glob(f"annulet-{platform}-*.tgz")
    system, cpu, *libc = platform.replace("gnu", "glibc").split("-")
    shutil.copytree(
        BINDINGS / "node",
        project / "node_modules/annulet",
        ignore=shutil.ignore_patterns("*.node", "node_modules", "src", "test", "bench"),
    )
    shutil.unpack_archive(native, project)
    manifest = json.loads((project / "package/package.json").read_text())
    assert (manifest["os"], manifest["cpu"], manifest.get("libc", [])) == ([system], [cpu], libc)
    (project / "package").rename(project / "node_modules" / manifest["name"])
    for file in ["conformance.mjs", "conformance.test.mjs", "testbed.mjs"]:
        shutil.copy(BINDINGS / "node/test" / file, project)
    return "conformance.test.mjs"


def main(packages, system, language):
    tag, platform = PLATFORMS[system]
    with (
        tempfile.TemporaryDirectory() as directory,
        socketserver.TCPServer(("127.0.0.1", 0), SignalRelay) as relay,
    ):
        project = Path(directory)
        if language == "python":
            program = install_python(Path(packages), tag, project)
        else:
            program = install_node(Path(packages), platform, project)
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        testbed, log = project / "testbed.json", project / "log"
        testbed.write_text(json.dumps(TESTBED | {"signal_relay": relay.server_address[1]}))
        # Under Wine, Node cannot write to a pipe.
        with log.open("w") as output:
            done = subprocess.run(
                [HERE / "system.sh", "run", system, language, program],
                cwd=project,
                env=os.environ | {"ANNULET_TESTBED": str(testbed)},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        print(log.read_text(errors="replace"))
        return done.returncode


sys.exit(main(*sys.argv[1:]))
