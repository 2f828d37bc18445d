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
from harness import ROOT, execute, wait_for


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

        for page in ["containers.md", "gateway-containers.md"]:
            text = (ROOT / "docs/operations" / page).read_text()
            execute(["sh", "-c", re.findall("echo 'COMPOSE_PROFILES.*", text)[0]], cwd=tmp_path)
        assert services().keys() == {*every, "gateway"}
        check_gateway(services()["gateway"], engine, cli)
