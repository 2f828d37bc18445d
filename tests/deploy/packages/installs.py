"""Helpers for installing the packages as the documentation describes."""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from harness import ROOT, Build, execute, reserve_port

DIST = Path(os.environ.get("ANNULET_DIST") or ROOT / "dist").resolve()
VERSION: str = json.loads((ROOT / "package.json").read_text())["version"]
GUIDE = ROOT / "docs/operations/packages.md"
SWIFT_README = ROOT / "bindings/swift/README.md"
# Long enough to compile the server on a slow machine.
TIMEOUT_SECONDS = 3600

BUILDS = ROOT / "target/installs"
# Installs that compile are unoptimised and share their dependencies. RUSTFLAGS makes builds inside
# and outside a clone use the same flags.
FAST_BUILDS = {
    "CARGO_TARGET_DIR": str(BUILDS),
    "CARGO_PROFILE_DEV_DEBUG": "false",
    "CARGO_INCREMENTAL": "0",
    "RUSTFLAGS": "",
    "PACKAGE_PROFILE": "dev",
    "MATURIN_PEP517_ARGS": "--profile dev",
    "PIP_NO_CACHE_DIR": "1",
}

# Lets servers run and rebalance on a nearly full disk.
SMALL_DISK = {
    "ANNULET_SERVER_LIMITS_DISK_BALLAST_BYTES": "0",
    "ANNULET_SERVER_LIMITS_DISK_RESERVE_BYTES": str(16 << 20),
    "ANNULET_SERVER_LIMITS_DISK_SOFT_PERCENT": "100",
}

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="a package for Linux")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="installs into a chroot")

# Each program reads the value "cli" from the key "packaged", and replaces it with its language.
PYTHON_PROGRAM = """
import asyncio
import annulet, annulet.sync

async def main():
    async with annulet.connect() as client:
        assert (await client.bucket("default").get("packaged")).value == b"cli"

asyncio.run(main())
with annulet.sync.connect() as client:
    client.bucket("default").put("packaged", b"python")
"""

NODE_PROGRAM = """
import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import { connect } from 'annulet'

const require = createRequire(import.meta.url)
assert.equal(require('annulet').connect, connect)
for (const path of Object.keys(require('annulet/package.json').exports)) {
  require('annulet' + path.slice(1))
}
const client = await connect()
const bucket = client.bucket('default')
assert.equal((await bucket.get('packaged')).value.toString(), 'cli')
await bucket.put('packaged', 'node')
await client.close()
"""

SWIFT_PROGRAM = """
import Annulet
import Foundation

let client = try await Annulet.connect()
let bucket = client.bucket("default")
let entry = try await bucket.get("packaged")
precondition(entry?.value == Data("cli".utf8))
try await bucket.put("packaged", Data("swift".utf8))
await client.shutdown()
"""


def package(pattern: str) -> Path:
    """Returns the one built package that matches."""
    found = list(DIST.glob(pattern))
    assert len(found) == 1, f"expected one {pattern} in {DIST}, found {found}"
    return found[0]


def documented(words: str, page: Path = GUIDE) -> str:
    """Returns the first code block of a page that contains the words."""
    blocks: list[str] = re.findall(r"(?ms)^ *```\w*\n(.*?)^ *```$", page.read_text())
    found = [block for block in blocks if words in block]
    assert found, f"{page} has no code block with {words!r}"
    return found[0]


def check_licenses(text: str, *crates: str) -> None:
    for crate in crates:
        assert re.search(rf"(?m)^{crate} \d", text), f"the licence of {crate} is missing"


class Project:
    """A user's directory outside the checkout."""

    def __init__(self, path: Path, profile: Path | None = None) -> None:
        self.path = path
        self.env = Build(Path("annulet")).env(profile)
        for name in ("ANNULET_BIN", "PYTHONPATH", "PYO3_BUILD_EXTENSION_MODULE", "PYO3_NO_PYTHON"):
            self.env.pop(name, None)
        self.env |= (
            FAST_BUILDS
            | SMALL_DISK
            | {
                "PIP_DISABLE_PIP_VERSION_CHECK": "1",
                "PIP_REQUIRE_VIRTUALENV": "1",
                "npm_config_audit": "false",
                "npm_config_fund": "false",
            }
        )

    def download(self, *patterns: str) -> None:
        for pattern in patterns:
            shutil.copy(package(pattern), self.path)

    def write(self, name: str, text: str) -> None:
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        (self.path / name).write_text(text)

    def run(self, *command: object) -> str:
        words = [str(word) for word in command]
        return execute(words, self.env, cwd=self.path, timeout=TIMEOUT_SECONDS).stdout

    def shell(self, script: str) -> str:
        return self.run("bash", "-euo", "pipefail", "-c", script)

    def swift(self, script: str, *visible: Path) -> str:
        """Runs a script in the subdirectory `app`, where the Swift toolchain is."""
        self.env["SWIFT_ENV_BIND"] = ":".join(map(str, (self.path, *visible)))
        return self.run(ROOT / "scripts/swift-env.sh", "run", "app", "sh", "-ec", script)

    def check_cli(self, *command: object) -> None:
        """Runs a put and a get with an installed binary."""
        assert self.run(*command, "--version") == f"annulet {VERSION}\n"
        self.run(*command, "put", "installed", self.path.name)
        assert self.run(*command, "get", "installed") == self.path.name


@contextmanager
def single_node(project: Project, annulet: Path) -> Iterator[Path]:
    """Runs `annulet init` for one node with the default data directory, and yields its bundle."""
    with ExitStack() as stack:
        project.run(annulet, "init", f"127.0.0.1:{reserve_port(stack)}")
        (bundle,) = project.path.glob("cluster/servers/*")
        yield bundle
