import json
import shlex
import shutil
import tarfile
from pathlib import Path

import pytest

from harness import PATIENCE, ROOT, await_output, running
from installs import (
    SMALL_DISK,
    VERSION,
    Project,
    documented,
    linux_only,
    needs_root,
    package,
    single_node,
)

pytestmark = [linux_only, needs_root]


@pytest.fixture
def host(tmp_path):
    yield Project(tmp_path)
    shutil.rmtree(tmp_path)


@pytest.fixture
def buildah(host, tool):
    storage = ["--storage-driver=vfs", f"--root={host.path}/storage", f"--runroot={host.path}/run"]
    return lambda *args: host.run(tool("buildah"), *storage, *args).strip()


def health_check():
    """The arguments of the health check, read from the archive as Docker reads it."""
    with tarfile.open(package("*.oci.tar")) as archive:
        (image,) = json.load(archive.extractfile("manifest.json"))
        config = json.load(archive.extractfile(image["Config"]))
    kind, program, *arguments = config["config"]["Healthcheck"]["Test"]
    assert (kind, program) == ("CMD", "annulet")
    return arguments


@pytest.mark.parametrize("transport", ["oci-archive", "docker-archive"])
def test_the_archive_loads_under_its_name(transport, buildah):
    buildah("pull", f"{transport}:{package('*.oci.tar')}")
    (image,) = json.loads(buildah("images", "--json"))
    assert image["names"][0].endswith(f"/annulet:{VERSION}")


def test_the_default_command_serves_as_an_unprivileged_user(host, buildah):
    container = buildah("from", f"oci-archive:{package('*.oci.tar')}")
    config = json.loads(buildah("inspect", container))["OCIv1"]["config"]
    assert config["User"] == "65532:65532"
    assert list(config["Volumes"]) == ["/var/lib/annulet"]
    assert list(config["ExposedPorts"]) == ["7400/tcp"]
    root = Path(buildah("mount", container))
    assert [path.name for path in root.glob("**/bin/*")] == ["annulet"]
    chroot = [shutil.which("chroot"), f"--userspec={config['User']}", str(root)]
    limits = [f"{name}={value}" for name, value in SMALL_DISK.items()]
    annulet = ["env", "-i", *config["Env"], *limits, *chroot, *config["Entrypoint"]]

    with single_node(host, root / "usr/bin/annulet") as bundle:
        shutil.copytree(bundle, root / "etc/annulet", dirs_exist_ok=True)
        shutil.copytree(host.path / "cluster", root / "tmp/cluster")
        host.run("chown", "-R", config["User"], root / "etc/annulet", root / "tmp/cluster")
        with running([*annulet, *config["Cmd"]], host.path / "server") as server:
            client = [*annulet, "--profile", "/tmp/cluster/admin.toml"]
            host.run(*client, "cluster", "found", f"--timeout={PATIENCE}s")
            host.run(*client, "cluster", "status", "--wait", f"--timeout={PATIENCE}s")
            host.check_cli(*client)
            assert host.run(*annulet, *health_check()) == "ready\n"
            server.terminate()
            assert server.wait(PATIENCE) == 0
    assert {path.stat().st_uid for path in (root / "var/lib/annulet").iterdir()} == {65532}


def test_the_documented_single_container_listens_on_every_interface(host, buildah, tool):
    line = documented("annulet:VERSION dev", ROOT / "docs/operations/containers.md")
    arguments = shlex.split(line.split("annulet:VERSION")[1].split("\n")[0])
    root = Path(buildah("mount", buildah("from", f"oci-archive:{package('*.oci.tar')}")))
    # With a network of its own, the default port is free and nothing else can reach the node.
    isolated = ["unshare", "--net", "--mount", "sh", "-ec"]
    isolated += [
        '"$1" link set lo up; shift; mkdir "$0/proc"; mount --rbind /proc "$0/proc"; exec "$@"',
        root,
        tool("ip"),
    ]
    chroot = ["chroot", "--userspec=1000:1000", root, "annulet"]
    log = host.path / "dev"
    command = [*isolated, *chroot, *arguments, "--dir", "/tmp/cluster", "--json"]
    with running(list(map(str, command)), log) as dev:
        await_output(dev, log, '"ready"')
        inside = ["nsenter", f"--net=/proc/{dev.pid}/ns/net", root / "usr/bin/annulet"]
        assert host.run(*inside, *health_check()).startswith("ready")
        assert host.run(*inside, "health", "127.0.0.2:7400").startswith("ready")
        host.check_cli(*inside, "--profile", root / "tmp/cluster/profile.toml")
        dev.terminate()
        assert dev.wait(PATIENCE) == 0
