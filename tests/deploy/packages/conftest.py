"""Tests of the packages in ANNULET_DIST (default: dist/), each installed outside the checkout."""

from __future__ import annotations

import os
import shutil
import signal
from pathlib import Path

import pytest

from harness import PATIENCE, Build, await_output, running
from installs import BUILDS, VERSION, Project, documented


@pytest.fixture(scope="session", autouse=True)
def no_outdated_builds():
    """Cargo assumes that a packaged crate never changes while its version stays the same."""
    cargo = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
    # `cargo package` verifies against a temporary registry, which has no host name.
    unpacked = cargo.glob(f"registry/src/-*/annulet*-{VERSION}")
    for outdated in (*BUILDS.glob("*/build/annulet*"), *unpacked):
        shutil.rmtree(outdated)


@pytest.fixture(scope="session")
def tarball(tmp_path_factory):
    """The directory of the unpacked tarball."""
    project = Project(tmp_path_factory.mktemp("tarball"))
    project.download("annulet-[0-9]*-*.tar.gz")
    project.shell(documented("tar -xzf"))
    yield project.path / "annulet"
    shutil.rmtree(project.path)


@pytest.fixture(scope="session")
def server(request) -> Build:
    """The tarball's binary. With ANNULET_BIN, a client package can be tested without it."""
    if os.environ.get("ANNULET_BIN"):
        return Build.current()
    return Build(request.getfixturevalue("tarball") / "annulet")


@pytest.fixture(scope="session")
def profile(server, tmp_path_factory):
    """The profile of a running cluster."""
    root = tmp_path_factory.mktemp("dev") / "cluster"
    command = server.command("--json", "dev", "--port", 0, "--dir", root)
    with running(command, root, server.env()) as dev:
        await_output(dev, root, '"ready"')
        yield root / "profile.toml"
        dev.send_signal(signal.SIGINT)
        dev.wait(PATIENCE)
    shutil.rmtree(root)


@pytest.fixture
def stored(server, profile):
    """Stores the value that the client programs expect, and returns a function that reads it."""
    server.run("put", "packaged", "cli", profile=profile)
    return lambda: server.run("get", "packaged", profile=profile).stdout


@pytest.fixture
def project(tmp_path: Path, profile):
    """An empty project whose programs connect to the cluster."""
    yield Project(tmp_path, profile)
    shutil.rmtree(tmp_path)
