"""The Compose file: its services run as local processes, with the bundles of `annulet init`."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

from containers import (
    SMALL_DISK,
    Container,
    Engine,
    check_redis,
    follow_gateway_manual,
    follow_manual,
    member_ids,
    wait_arguments,
)
from harness import ROOT, await_output, execute, running, wait_for


def container(service, name, engine):
    """A service, with a copy of its bundle that is valid for its address on loopback."""
    (port,) = service["ports"]
    limits = {f"ANNULET_SERVER_LIMITS_{key.upper()}": str(n) for key, n in SMALL_DISK.items()}
    env = service["environment"] | limits
    made = Container(f"{name}:{port['target']}", service["command"], env, {})
    for volume in service["volumes"]:
        made.mounts[volume["target"]] = engine.root / "mounts" / name / volume["type"]
        if volume["type"] == "bind":
            assert not volume.get("bind", {}).get("create_host_path")
            shutil.copytree(volume["source"], made.mounts[volume["target"]])
    bundle, certs = made.mounts["/etc/annulet"], engine.root / "cluster/certs"
    config = bundle / "server.toml"
    config.write_text(engine.translate(made, config.read_text()))
    engine.build.run("cert", "peer", name, "--host", "127.0.0.1", "--dir", certs)
    for suffix in ["pem", "key"]:
        shutil.copy(certs / f"{name}.{suffix}", bundle / f"node.{suffix}")
    return made


def check_gateway(service, engine, cli):
    follow_gateway_manual(engine, "Docker Compose")
    cli("bucket", "create", "sessions", "--mode", "strong")
    published = [(port["host_ip"], port["target"]) for port in service["ports"]]
    assert published == [("127.0.0.1", 7480), ("127.0.0.1", 6379)]
    (volume,) = service["volumes"]
    files = Path(volume["source"])
    assert not (files / "ca.key").exists()
    mounts = {volume["target"]: files}
    gateway = Container("gateway:7480", service["command"], service["environment"], mounts)
    engine.start(gateway)
    wait_for("readiness", lambda: engine.get(gateway, "/readyz", 5) == 200)
    _, _, *health = service["healthcheck"]["test"]
    local = [word.replace("127.0.0.1", "gateway") for word in health]
    assert "ok" in engine.exec(gateway, *local)
    check_redis(engine, "gateway:6379", engine.root / "cluster/web/ca.pem", files / "tokens")
    assert cli("get", "r", "--bucket", "sessions") == "v"
    engine.stop(gateway, int(service["stop_grace_period"].removesuffix("s")))


def test_the_services_start_restart_scale_out_and_serve_redis(current, tool, tmp_path: Path):
    file = shutil.copy(ROOT / "deploy/compose/compose.yaml", tmp_path)

    def services(*flags):
        command = [tool("docker-compose"), "--file", file, *flags, "config", "--format", "json"]
        return json.loads(execute(command).stdout)["services"]

    without_version = execute([tool("docker-compose"), "--file", file, "config"], code=None)
    assert without_version.returncode and ".env" in without_version.stderr
    # The manual's first step, on a machine whose files are private by default.
    follow_manual(current, tmp_path, "containers.md", "Docker Compose", "umask 027\n")
    for path in (tmp_path / "cluster/servers").rglob("*"):
        assert path.stat().st_mode & 0o004, path

    first, every = services(), services("--profile", "scale-out")
    version = current.run("--version").stdout.split()[1]
    assert {service["image"] for service in every.values()} == {f"annulet:{version}"}
    assert {service["logging"]["driver"] for service in every.values()} == {"local"}
    assert len({service["ports"][0]["published"] for service in every.values()}) == 4

    addresses = [*(f"{name}:7400" for name in every), "gateway:7480", "gateway:6379"]
    with Engine(current, tmp_path, addresses) as engine:
        profile = tmp_path / "cluster/admin.toml"
        text = profile.read_text()
        for inside, outside in engine.local.items():
            text = text.replace(inside, outside)
        profile.write_text(text)

        def cli(*args):
            return current.run(*args, profile=profile).stdout

        nodes = [container(service, name, engine) for name, service in first.items()]
        for node in reversed(nodes):
            engine.start(node)
        guide = (ROOT / "docs/operations/containers.md").read_text()
        before, founding, _ = guide.partition("annulet cluster found\n")
        assert "up --detach --wait" not in before, "no node is healthy before the founding"
        cli(*founding.split()[1:])
        ids = member_ids(cli(*wait_arguments(3)))
        cli("put", "k", "v")

        for node, service in zip(nodes, first.values(), strict=True):
            engine.stop(node, int(service["stop_grace_period"].removesuffix("s")))
            assert cli("get", "k") == "v"
            engine.start(node)
            wait_for("readiness", lambda node=node: engine.get(node, "/readyz", 5) == 200)
        assert member_ids(cli(*wait_arguments(3))) == ids

        current.run("init", "--add", "kv-4", "--dir", tmp_path / "cluster")
        engine.start(container(every["kv-4"], "kv-4", engine))
        assert member_ids(cli(*wait_arguments(4))) > ids
        assert cli("get", "k", "--level", "all") == "v"

        for page in ["containers.md", "gateway.md"]:
            text = (ROOT / "docs/operations" / page).read_text()
            execute(["sh", "-c", re.findall("echo 'COMPOSE_PROFILES.*", text)[0]], cwd=tmp_path)
        assert services().keys() == {*every, "gateway"}
        check_gateway(services()["gateway"], engine, cli)


def test_an_application_reaches_the_development_container(current, tool, tmp_path: Path):
    page = (ROOT / "docs/operations/containers.md").read_text()
    file = tmp_path / "compose.yaml"
    file.write_text(re.findall(r"(?s)```yaml\n(.*?)```", page)[0])
    config = execute([tool("docker-compose"), "--file", file, "config", "--format", "json"])
    store, app = (json.loads(config.stdout)["services"][name] for name in ["annulet", "app"])
    image = (ROOT / "deploy/image/Containerfile").read_text()
    (written,), (read,) = store["volumes"], app["volumes"]
    assert f"USER {app['user']}\n" in image and f"WORKDIR {written['target']}\n" in image
    assert written["source"] == read["source"]

    volume, log = tmp_path / "volume", tmp_path / "dev"
    volume.mkdir()
    dev = current.command("--json", *store["command"], "--port", 0)
    with running(["env", "--chdir", volume, *dev], log, current.env()) as process:
        advertised = await_output(process, log, '"ready"')[0]["address"]
        execute(current.command("health"), current.env(), cwd=volume)
        # Another loopback address stands for the container's.
        container = advertised.replace("127.0.0.1", "127.0.0.2")
        env = current.env() | {
            "ANNULET_PROFILE": app["environment"]["ANNULET_PROFILE"].replace(
                read["target"], str(volume), 1
            )
        }
        address_map = app["environment"]["ANNULET_ADDRESS_MAP"].replace("annulet:7400", container)
        address_map = address_map.replace("127.0.0.1:7400", advertised)
        execute(current.command("put", "k", "v"), env | {"ANNULET_ADDRESS_MAP": address_map})

        certs = volume / ".annulet/certs"
        files = {"CA": "ca.pem", "CERT": "admin.pem", "KEY": "admin.key"}
        seeded = {f"ANNULET_{name}": str(certs / file) for name, file in files.items()}
        by_name = execute(current.command("get", "k"), seeded | {"ANNULET_SEEDS": container}, None)
        assert "address map" in by_name.stderr and "role" not in by_name.stderr, by_name.stderr
        process.terminate()
        process.wait()
    # In the application's container, nothing listens at the profile's address.
    assert "address map" in execute(current.command("get", "k"), env, None).stderr
