import gzip
import shlex
import shutil

import pytest

from installs import (
    Project,
    check_licenses,
    documented,
    linux_only,
    needs_root,
    package,
    single_node,
)

pytestmark = linux_only
UNIT = "lib/systemd/system/annulet.service"
# Runs a script in a copy-on-write view of this system, which disappears with the script.
# /run is not shared, so the maintainer scripts cannot reach this system's service manager.
IN_OVERLAY = """
mkdir scratch && mount -t tmpfs tmpfs scratch && mkdir scratch/{upper,work,merged}
mount -t overlay overlay -o lowerdir=/,upperdir=scratch/upper,workdir=scratch/work scratch/merged
mount -t tmpfs tmpfs scratch/merged/run
mount --rbind /dev scratch/merged/dev && mount --rbind /proc scratch/merged/proc
mount --bind . scratch/merged/mnt
exec chroot scratch/merged env --chdir=/mnt -u TMPDIR bash -euxo pipefail -c "$0"
"""


@pytest.fixture
def unpacked(tmp_path):
    project = Project(tmp_path)
    project.run("dpkg-deb", "--extract", package("annulet_*.deb"), ".")
    yield project
    shutil.rmtree(tmp_path)


def test_lintian_reports_nothing(tool, tmp_path):
    options = ["--allow-root", "--fail-on", "error,warning"]
    assert Project(tmp_path).run(tool("lintian"), *options, package("annulet_*.deb")) == ""


def test_the_package_has_man_pages_completions_and_licences(unpacked):
    share = unpacked.path / "usr/share"
    for path in (
        "man/man1/annulet.1.gz",
        "man/man1/annulet-cluster-status.1.gz",
        "bash-completion/completions/annulet",
        "zsh/vendor-completions/_annulet",
        "fish/vendor_completions.d/annulet.fish",
    ):
        assert (share / path).stat().st_size > 200, path
    licenses = gzip.decompress((share / "doc/annulet/LICENSE-THIRD-PARTY.gz").read_bytes())
    check_licenses(licenses.decode(), "librocksdb-sys", "rustls")


def test_the_backup_timer_is_installed_but_not_enabled(unpacked):
    for kind in ("service", "timer"):
        assert (unpacked.path / UNIT).with_name(f"annulet-backup.{kind}").is_file()
    assert not list(unpacked.path.rglob("*.wants"))


def test_systemd_accepts_the_unit_and_rates_it_as_hardened(unpacked, tool):
    analyze = tool("systemd-analyze")
    unit = unpacked.path / UNIT
    # `verify` checks that the binary exists.
    unit.write_text(unit.read_text().replace("=/usr/bin/", f"={unpacked.path}/usr/bin/"))
    # It only warns of an unknown setting.
    assert unpacked.shell(f"{analyze} verify --man=no {unit} 2>&1") == ""
    # An exposure of at most 2.0, where 10 is a service without protection.
    unpacked.run(analyze, "security", "--offline=yes", "--threshold=20", unit)


@needs_root
def test_the_installed_service_serves_and_a_purge_keeps_its_data(unpacked):
    settings = dict(
        line.split("=", 1) for line in (unpacked.path / UNIT).read_text().split("\n") if "=" in line
    )
    unpacked.download("annulet_*.deb")
    install = documented("sudo install").split("\n")[0].removeprefix("sudo ")
    with single_node(unpacked, unpacked.path / "usr/bin/annulet") as bundle:
        script = f"""
            dpkg --install annulet_*.deb
            {install.replace("NAME", shlex.quote(bundle.name))}
            setpriv --reuid={settings["User"]} --regid={settings["Group"]} --clear-groups \\
                --no-new-privs --bounding-set=-all {settings["ExecStart"]} >&2 &
            trap 'kill $! || true' EXIT
            annulet cluster found --timeout 2m
            annulet cluster status --wait --timeout 2m
            annulet put greeting hello
            test "$(annulet get greeting)" = hello
            # An upgrade leaves the server running.
            dpkg --install annulet_*.deb
            test "$(annulet get greeting)" = hello
            kill $! && wait $!
            dpkg --purge annulet
            test ! -e /usr/bin/annulet -a -f /etc/annulet/node.key -a -n "$(ls /var/lib/annulet)"
            stat --format='%U %a' /var/lib/annulet
        """
        unpacked.env |= {"ANNULET_PROFILE": "/mnt/cluster/admin.toml", "PATH": "/usr/sbin:/usr/bin"}
        printed = unpacked.run("unshare", "--mount", "bash", "-ec", IN_OVERLAY, script)
    assert printed.endswith("annulet 700\n")
