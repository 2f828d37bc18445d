"""Installs that compile the sources: from a git URL, and the published crates."""

import os
import shutil

import pytest

from harness import ROOT
from installs import (
    BUILDS,
    NODE_PROGRAM,
    PYTHON_PROGRAM,
    SWIFT_PROGRAM,
    SWIFT_README,
    VERSION,
    Project,
    documented,
)

RUST_PROGRAM = """
#[tokio::main]
async fn main() -> annulet::Result<()> {
    let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    let bucket = client.bucket("default");
    assert_eq!(bucket.get("packaged").await?.unwrap().value, "cli");
    bucket.put("packaged", "rust").await?;
    client.close().await;
    Ok(())
}
"""


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    """A new git repository with the files of the checkout, including uncommitted changes."""
    clone = Project(tmp_path_factory.mktemp("git") / "annulet")
    files = Project(ROOT).run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    for name in filter(None, files.split("\0")):
        if os.path.lexists(ROOT / name):
            (clone.path / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, clone.path / name, follow_symlinks=False)
    clone.env["GIT_CONFIG_GLOBAL"] = os.devnull
    clone.shell("git init --quiet && git add --force .")
    clone.shell("git -c user.name=test -c user.email=test@example.net commit --quiet -m Sources")
    yield clone
    shutil.rmtree(clone.path)


def from_git(words, repository):
    return documented(words).replace("REPOSITORY", repository.path.as_uri())


def test_pip_installs_from_git(project, repository, stored):
    project.shell(from_git('pip install "git+', repository))
    project.run(".venv/bin/python", "-c", PYTHON_PROGRAM)
    assert stored() == "python"


def test_npm_installs_from_git(project, repository, stored):
    project.write("package.json", '{ "private": true }')
    project.shell(from_git('npm install "git+', repository))
    project.write("main.mjs", NODE_PROGRAM)
    project.run("node", "main.mjs")
    assert stored() == "node"


def test_cargo_adds_the_client_from_git(project, repository, stored):
    project.shell("cargo init --vcs none --name app")
    project.shell(from_git("cargo add", repository))
    project.shell("cargo add tokio --features macros,rt-multi-thread")
    project.write("src/main.rs", RUST_PROGRAM)
    project.shell("cargo run")
    assert stored() == "rust"


def test_cargo_installs_the_binary_from_git(project, repository):
    project.shell(from_git("cargo install", repository).strip() + " --debug --root .")
    project.check_cli("bin/annulet")


def test_swiftpm_installs_from_git(project, repository, profile, stored):
    project.run(repository.path / "scripts/swift.sh", "install", "dev", "annulet-library")
    commit = repository.run("git", "rev-parse", "HEAD").strip()
    dependency = f'url: "{repository.path.as_uri()}", revision: "{commit}"'
    manifest = documented("swift-tools-version", SWIFT_README)
    manifest = manifest.replace('path: "../annulet-swift"', dependency)
    project.write("app/Package.swift", manifest.replace('"annulet-swift"', '"annulet"'))
    project.write("app/Sources/app/main.swift", SWIFT_PROGRAM)
    # The chroot that swift-env.sh creates has no git.
    project.swift(
        "command -v git || { apt-get update && apt-get install -y --no-install-recommends git; }"
    )
    project.swift(documented("swift run", SWIFT_README), repository.path, profile.parent)
    assert stored() == "swift"


def test_the_workspace_packages_and_verifies(repository):
    # This unpublished crate is the only one that needs protoc.
    exclude = [] if shutil.which("protoc") else ["--exclude", "annulet-bench-peers"]
    repository.run("cargo", "package", "--workspace", "--locked", *exclude)
    assert (BUILDS / f"package/annulet-cli-{VERSION}.crate").is_file()
