import hashlib
import os
import re

from harness import ROOT
from installs import DIST, check_licenses, documented


def test_the_binary_stores_and_reads_a_value(tarball, project):
    project.check_cli(tarball / "annulet")
    licenses = (tarball / "LICENSE-THIRD-PARTY").read_text()
    check_licenses(licenses, "librocksdb-sys", "rustls", "tikv-jemalloc-sys")
    assert "uPlot" in licenses


def test_man_pages_and_completions_install_into_the_home_directory(tarball, project):
    project.env |= {"HOME": str(project.path), "PATH": f"{tarball}:{project.env['PATH']}"}
    project.shell(documented("annulet generate man"))
    share = project.path / ".local/share"
    assert (share / "man/man1/annulet-put.1").is_file()
    assert "_annulet" in (share / "bash-completion/completions/annulet").read_text()


def test_the_guide_and_the_client_readmes_link_only_to_packed_files(tarball):
    pages = set(ROOT.glob("docs/**/*.md")) - set(ROOT.glob("docs/internals/**/*.md"))
    links = {
        os.path.relpath(page.parent / target, ROOT)
        for page in [*pages, *ROOT.glob("bindings/*/README.md")]
        for target in re.findall(r"\]\(([^)#:]+)[)#]", page.read_text())
    }
    assert len(links) > 20
    assert [link for link in sorted(links) if not (tarball / link).exists()] == []


def test_the_checksums_cover_every_package():
    expected = {
        f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}"
        for path in DIST.glob("annulet*")
    }
    assert expected
    assert set((DIST / "SHA256SUMS").read_text().splitlines()) == expected
