"""The Helm chart: its manifests are validated, and its pods run as local processes."""

from __future__ import annotations

import os
import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

import pytest

from containers import (
    CHART,
    SMALL_DISK,
    Container,
    Engine,
    check_redis,
    follow_gateway_manual,
    member_ids,
    wait_arguments,
)
from harness import ROOT, execute, wait_for

DOMAIN = "annulet.shop.svc.cluster.local"
GATEWAY = "annulet-gateway.shop.svc"
# Stands in for `kubectl --namespace N create secret generic NAME --from-file=KEY=PATH...`.
KUBECTL = """kubectl() {
    mkdir "$6"
    for flag in "${@:7}"; do IFS== read -r _ key path <<<"$flag"; cp "$path" "$6/$key"; done
}
"""
DNS_CACHE_SECONDS = 30
EVERY_VALUE = {
    "readinessDelaySeconds": 65,
    "replicas": 70,
    "image": {"repository": "registry.example.net/annulet", "tag": "1"},
    "imagePullSecrets": [{"name": "registry"}],
    "tlsSecret": "certificates",
    "listenHost": "[::]",
    "storage": {"className": "fast"},
    "settings": {"cache_bytes": 1 << 30, "zone": 'a "b"', "limits": {"streams": 5}},
    "extraEnv": [{"name": "RUST_LOG", "value": "debug"}],
    "antiAffinity": "soft",
    "topologySpreadConstraints": [
        {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}
    ],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "storage", "operator": "Exists"}],
    "podAnnotations": {"team": "shop"},
    "gateway": {
        "enabled": True,
        "replicas": 3,
        "databases": {"0": "sessions", "1": "pages,approximate"},
        "clientSecret": "a",
        "tlsSecret": "b",
        "tokensSecret": "c",
        "extraArgs": ["--connections", 4096],
        "nodeSelector": {"pool": "web"},
        "tolerations": [{"key": "web", "operator": "Exists"}],
        "podAnnotations": {"team": "web"},
    },
}
EVERY_BACKUP_VALUE = {
    "enabled": True,
    "destination": "s3://b",
    "schedule": "@daily",
    "shards": 4096,
    "recipients": ["age1a", "age1b"],
    "fullEvery": "7d",
    "keep": "30d",
    "keepLast": 3,
    "pruneSchedule": "@weekly",
    "extraArgs": ["--rate", "50MB"],
    "deadlineSeconds": 2_000_000,
    "clientSecret": "a",
    "s3Secret": "b",
    "s3CaSecret": "c",
    "instanceCredentials": True,
    "serviceAccountName": "backup",
    "nodeSelector": {"pool": "batch"},
    "tolerations": [{"key": "batch", "operator": "Exists"}],
    "podAnnotations": {"team": "shop"},
}


def gateway_template(manifests):
    return manifests["Deployment-gateway"]["spec"]["template"]


def pod_spec(manifests):
    return manifests["StatefulSet"]["spec"]["template"]["spec"]


def readiness_delay(manifests):
    return pod_spec(manifests)["containers"][0]["readinessProbe"].get("initialDelaySeconds", 0)


def stop_hook(manifests):
    return pod_spec(manifests)["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]


def test_the_manifests_are_valid_and_no_pod_waits_for_another(render, current):
    manifests = render({})
    stateful, service = manifests["StatefulSet"]["spec"], manifests["Service"]
    assert stateful["podManagementPolicy"] == "Parallel"
    assert stateful["serviceName"] == service["metadata"]["name"]
    assert service["spec"]["clusterIP"] == "None"
    assert service["spec"]["publishNotReadyAddresses"] is True
    budget = manifests["PodDisruptionBudget"]["spec"]
    assert budget["maxUnavailable"] == 1
    for selector in [budget["selector"]["matchLabels"], service["spec"]["selector"]]:
        assert selector.items() <= stateful["template"]["metadata"]["labels"].items()
    version = current.run("--version").stdout.split()[1]
    assert pod_spec(manifests)["containers"][0]["image"] == f"annulet:{version}"


def test_only_an_install_founds_and_helm_need_not_wait_for_a_hook(render, tool):
    manifests = render({"foundAtInstall": True})
    job = manifests.pop("Job-found")
    assert "annotations" not in job["metadata"]
    labels = job["spec"]["template"]["metadata"]["labels"]
    assert not manifests["Service"]["spec"]["selector"].items() <= labels.items()
    assert render({"foundAtInstall": False}) == manifests
    assert render({}) == manifests, "a tool that renders the chart takes each sync for an install"
    flags = ["--is-upgrade", "--set", "foundAtInstall=true"]
    upgrade = execute([tool("helm"), "template", "annulet", CHART, *flags]).stdout
    assert "kind: StatefulSet" in upgrade and "kind: Job" not in upgrade


def test_every_value_renders(render):
    manifests = render(EVERY_VALUE)
    env = {one["name"]: one.get("value") for one in pod_spec(manifests)["containers"][0]["env"]}
    assert env["ANNULET_SERVER_CACHE_BYTES"] == "1073741824"
    assert env["ANNULET_SERVER_ZONE"] == 'a "b"'
    assert env["ANNULET_SERVER_LIMITS_STREAMS"] == "5"
    assert len(manifests["ConfigMap"]["data"]["ANNULET_SERVER_PEERS"].split(",")) == 64
    assert readiness_delay(manifests) == 65
    gateway = gateway_template(manifests)["spec"]
    flags = "--redis=[::]:6379 --db=0=sessions --db=1=pages,approximate --connections 4096"
    assert gateway["containers"][0]["args"][-5:] == flags.split()
    assert [volume["secret"]["secretName"] for volume in gateway["volumes"]] == ["a", "b", "c"]


def test_the_gateway_is_optional_and_never_counts_as_a_node(render):
    nodes, both = render({}), render({"gateway": {"enabled": True, "replicas": None}})
    assert render({"gateway": None}) == nodes
    assert nodes.items() < both.items()
    assert [port["name"] for port in both["Service-gateway"]["spec"]["ports"]] == ["https"]
    pods = {"": nodes["StatefulSet"]["spec"]["template"], "-gateway": gateway_template(both)}
    labels = {suffix: pod["metadata"]["labels"].items() for suffix, pod in pods.items()}
    for suffix in pods:
        budget = both[f"PodDisruptionBudget{suffix}"]["spec"]["selector"]["matchLabels"]
        for selector in [budget, both[f"Service{suffix}"]["spec"]["selector"]]:
            assert [one for one in pods if selector.items() <= labels[one]] == [suffix]


def test_backups_are_optional_and_their_pods_never_count_as_nodes(render):
    nodes = render({"backup": None})
    assert nodes == render({})
    # The values that `helm upgrade --reuse-values` from an older chart lacks.
    unset = dict.fromkeys(["schedule", "shards", "deadlineSeconds", "instanceCredentials"])
    backup = {"enabled": True, "destination": "s3://b/shop/"}
    both = render({"backup": backup})
    assert both == render({"backup": backup | unset})
    assert both.keys() - nodes.keys() == {"CronJob-backup"}
    assert nodes.items() < both.items()
    pod = both["CronJob-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    destination = "s3://b/shop/$(JOB_NAME)-$(JOB_UID)"
    assert pod["spec"]["containers"][0]["args"] == ["backup", destination, "--verify"]
    assert not nodes["Service"]["spec"]["selector"].items() <= pod["metadata"]["labels"].items()


def test_every_backup_value_renders(render):
    manifests = render({"backup": EVERY_BACKUP_VALUE, "imagePullSecrets": [{"name": "registry"}]})
    for task, secrets, flags in [
        ("backup", ["a", "c"], "--recipient=age1a --recipient=age1b --rate 50MB"),
        ("prune", ["c"], "s3://b --keep=30d --keep-last=3 --unfinished"),
    ]:
        pod = manifests[f"CronJob-{task}"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        assert container["args"][-5:] == [*flags.split(), "--s3-instance-credentials"]
        assert container["envFrom"] == [{"secretRef": {"name": "b", "optional": True}}]
        assert [volume["secret"]["secretName"] for volume in pod["volumes"]] == secrets
        assert ("--resume" in container["args"]) == (task == "backup")


def test_the_floor_is_set_by_default(render):
    assert "--keep-last=7" in str(render({"backup": EVERY_BACKUP_VALUE | {"keepLast": None}}))


def test_the_backup_pods_of_a_long_release_name_have_valid_host_names(tool, yaml):
    values = "backup.enabled=true,backup.destination=s3://b"
    text = execute([tool("helm"), "template", "r" * 53, CHART, "--set", values]).stdout
    (job,) = [one for one in yaml.safe_load_all(text) if one["kind"] == "CronJob"]
    assert len(f"{job['metadata']['name']}-29999999-4095") <= 63


def test_values_of_an_older_chart_get_the_default_readiness_delay(render):
    assert readiness_delay(render({"readinessDelaySeconds": None})) == readiness_delay(render({}))


def test_values_of_an_older_chart_get_the_stop_hook_and_time_for_it(render):
    manifests = render({"stopWaitSeconds": None})
    assert manifests == render({})
    assert "--max-wait=120s" in stop_hook(manifests)
    assert pod_spec(manifests)["terminationGracePeriodSeconds"] == 150


def test_a_larger_volume_changes_only_the_claim_template(render):
    """The recreated StatefulSet of the manual's procedure then adopts the pods as they are."""
    before, after = render({}), render({"storage": {"size": "50Gi"}})
    (claim,) = before["StatefulSet"]["spec"]["volumeClaimTemplates"]
    claim["spec"]["resources"]["requests"]["storage"] = "50Gi"
    assert after == before
    page = (ROOT / "docs/operations/kubernetes.md").read_text()
    name = after["StatefulSet"]["metadata"]["name"]
    assert f"pvc {claim['metadata']['name']}-{name}-" in page
    assert f"delete statefulset {name} --cascade=orphan" in page


@pytest.mark.parametrize(
    "value",
    [
        "settings.bootstrap=true",
        "replicas=0",
        "foundAtInstall=no",
        "readinessDelaySeconds=0",
        "gateway.databases.x=b",
        "backup.enabled=true",
        "backup.enabled=true,backup.destination=/backups",
        "backup.recipients={AGE-SECRET-KEY-1X}",
        # The CLI would take a bare number for seconds.
        "backup.keep=30",
        "backup.recipient=age1a",
    ],
)
def test_an_unsafe_value_is_refused(tool, value):
    done = execute([tool("helm"), "template", "annulet", CHART, "--set", value], code=1)
    assert "schema" in done.stderr


class Kubelet:
    """Starts and probes the pods of the StatefulSet."""

    def __init__(self, engine, manifests):
        self.engine = engine
        self.manifests = manifests
        certs = engine.root / "certs"
        engine.build.run("cert", "ca", "--dir", certs)
        hosts = ["--host", f"*.{DOMAIN}", "--host", "127.0.0.1"]
        engine.build.run("cert", "peer", "node", *hosts, "--dir", certs)
        secret = engine.root / "annulet-tls"
        secret.mkdir()
        for key, file in {"ca.crt": "ca.pem", "tls.crt": "node.pem", "tls.key": "node.key"}.items():
            shutil.copy(certs / file, secret / key)

    def pod(self, number):
        spec, name = pod_spec(self.manifests), f"annulet-{number}"
        (container,) = spec["containers"]
        config = self.manifests["ConfigMap"]
        assert container["envFrom"] == [{"configMapRef": {"name": config["metadata"]["name"]}}]
        env = dict(config["data"])
        for variable in container["env"]:
            if "valueFrom" in variable:
                assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}
            value = variable.get("value", name)
            env[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], value)
        volumes = {one["name"]: one["secret"]["secretName"] for one in spec["volumes"]}
        for claim in self.manifests["StatefulSet"]["spec"]["volumeClaimTemplates"]:
            volumes[claim["metadata"]["name"]] = f"{claim['metadata']['name']}-{name}"
        mounts = {
            mount["mountPath"]: self.engine.root / volumes[mount["name"]]
            for mount in container["volumeMounts"]
        }
        (port,) = container["ports"]
        return Container(f"{name}.{DOMAIN}:{port['containerPort']}", container["args"], env, mounts)

    def gateway(self):
        spec = gateway_template(self.manifests)["spec"]
        (container,) = spec["containers"]
        seeds, *others = container["env"]
        config, source = self.manifests["ConfigMap"], seeds["valueFrom"]["configMapKeyRef"]
        assert source["name"] == config["metadata"]["name"]
        env = {one["name"]: one["value"] for one in others}
        env[seeds["name"]] = config["data"][source["key"]]
        secrets = {one["name"]: one["secret"]["secretName"] for one in spec["volumes"]}
        mounts = {
            mount["mountPath"]: self.engine.root / secrets[mount["name"]]
            for mount in container["volumeMounts"]
        }
        return Container(f"{GATEWAY}:7480", container["args"], env, mounts)

    def run_job(self):
        """Runs the Job of an install until it has founded the cluster."""
        spec = self.manifests["Job-found"]["spec"]["template"]["spec"]
        (container,), (volume,) = spec["containers"], spec["volumes"]
        (mount,) = container["volumeMounts"]
        assert mount["name"] == volume["name"]
        env = {one["name"]: one["value"] for one in container["env"]}
        mounts = {mount["mountPath"]: self.engine.root / volume["secret"]["secretName"]}
        self.engine.exec(Container("found:0", [], env, mounts), *container["args"])

    def install(self):
        self.start(0, 1, 2)
        self.run_job()
        self.exec(*wait_arguments(3))

    def volume(self, number) -> Path:
        return self.pod(number).mounts["/var/lib/annulet"]

    def passes(self, number, kind):
        (container,) = pod_spec(self.manifests)["containers"]
        probe = container[kind]
        request = probe["httpGet"]
        assert (request["scheme"], request["port"]) == ("HTTPS", container["ports"][0]["name"])
        return self.engine.get(self.pod(number), request["path"], probe["timeoutSeconds"]) == 200

    def start(self, *numbers):
        for number in numbers:
            self.engine.start(self.pod(number))
            wait_for("liveness", lambda number=number: self.passes(number, "livenessProbe"))

    def await_ready(self, *numbers):
        for number in numbers:
            wait_for("readiness", lambda number=number: self.passes(number, "readinessProbe"))

    def await_waiting(self, number, reason="is unreachable"):
        log = self.engine.log(self.pod(number))
        wait_for("a reason in the log", lambda: reason in log.read_text())
        assert self.passes(number, "livenessProbe")
        assert not self.passes(number, "readinessProbe")

    def delete(self, number):
        """Stops a pod after its hook, and returns whether the hook succeeded."""
        program, *args = stop_hook(self.manifests)
        assert program == "annulet"
        grace_seconds = pod_spec(self.manifests)["terminationGracePeriodSeconds"]
        code = self.engine.hook(self.pod(number), args, grace_seconds)
        self.engine.stop(self.pod(number), grace_seconds)
        return code == 0

    def exec(self, *args):
        return self.engine.exec(self.pod(0), *args)


@pytest.fixture
def kubelet(current, render, tmp_path):
    addresses = [f"annulet-{number}.{DOMAIN}:7400" for number in range(5)]
    addresses += [f"{GATEWAY}:7480", f"{GATEWAY}:6379"]
    with Engine(current, tmp_path, addresses) as engine:
        values = {"foundAtInstall": True, "settings": {"limits": SMALL_DISK}}
        yield Kubelet(engine, render(values))


def test_the_pods_start_restart_scale_out_and_survive_a_lost_volume(kubelet, render):
    engine = kubelet.engine
    kubelet.start(1, 0)
    kubelet.await_waiting(0)
    kubelet.start(2)
    kubelet.run_job()
    kubelet.await_ready(0, 1, 2)
    ids = member_ids(kubelet.exec(*wait_arguments(3)))
    kubelet.exec("put", "k", "v")

    grace_seconds = pod_spec(kubelet.manifests)["terminationGracePeriodSeconds"]
    for number in [2, 1, 0]:
        engine.stop(kubelet.pod(number), grace_seconds)
        engine.exec(kubelet.pod((number + 1) % 3), "put", f"missed-by-{number}", "v")
        kubelet.start(number)
        kubelet.await_ready(number)
    assert member_ids(kubelet.exec(*wait_arguments(3))) == ids

    template = kubelet.manifests["StatefulSet"]["spec"]["template"]
    kubelet.manifests = render(
        {"replicas": 5, "foundAtInstall": True, "settings": {"limits": SMALL_DISK}}
    )
    assert kubelet.manifests["StatefulSet"]["spec"]["template"] == template, "pods would restart"
    kubelet.start(3, 4)
    kubelet.await_ready(3, 4)
    grown = member_ids(kubelet.exec(*wait_arguments(5)))
    assert grown > ids

    for number in range(5):
        engine.kill(kubelet.pod(number))
    shutil.rmtree(kubelet.volume(0))
    engine.log(kubelet.pod(0)).unlink()
    kubelet.start(0)
    kubelet.await_waiting(0)
    kubelet.start(1, 2, 3, 4)
    kubelet.await_ready(*range(5))
    replaced = member_ids(kubelet.exec(*wait_arguments(5)))
    assert (len(replaced), len(replaced & grown)) == (5, 4)
    for key in ["k", *(f"missed-by-{number}" for number in range(3))]:
        assert kubelet.exec("get", key, "--level", "all") == "v"


def test_pods_that_lose_all_volumes_wait_for_the_command_of_the_manual(kubelet):
    kubelet.install()
    kubelet.exec("put", "k", "v")
    for number in range(3):
        kubelet.engine.kill(kubelet.pod(number))
        shutil.rmtree(kubelet.volume(number))
        kubelet.engine.log(kubelet.pod(number)).unlink()
    kubelet.start(0, 1, 2)
    kubelet.await_waiting(0, "none of them is asked to found a cluster")
    page = (ROOT / "docs/operations/kubernetes.md").read_text()
    kubelet.exec(*re.findall(r"exec annulet-0 -- annulet (cluster found)\n", page)[0].split())
    kubelet.await_ready(0, 1, 2)
    assert kubelet.exec("scan", "--keys") == ""


def test_the_gateway_serves_redis_with_the_secrets_of_the_manual(kubelet, render):
    engine, root = kubelet.engine, kubelet.engine.root
    kubelet.install()
    seed = engine.local[kubelet.pod(0).address]
    engine.build.run("cert", "admin", "alice", "--seed", seed, "--dir", root / "certs")
    create = ["bucket", "create", "sessions", "--mode", "strong"]
    engine.build.run(*create, profile=root / "certs/alice.toml")
    follow_gateway_manual(engine, "Kubernetes", KUBECTL)

    kubelet.manifests = render({"gateway": {"enabled": True, "databases": {"0": "sessions"}}})
    (container,) = gateway_template(kubelet.manifests)["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    served = kubelet.manifests["Service-gateway"]["spec"]["ports"]
    assert {port["port"]: ports[port["targetPort"]] for port in served} == {7480: 7480, 6379: 6379}
    gateway = kubelet.gateway()
    engine.start(gateway)
    for kind in ["livenessProbe", "readinessProbe"]:
        request = container[kind]["httpGet"]
        assert (request["scheme"], ports[request["port"]]) == ("HTTPS", 7480)
        wait_for(kind, lambda path=request["path"]: engine.get(gateway, path, 5) == 200)
    check_redis(engine, f"{GATEWAY}:6379", root / "web/ca.pem", root / "web/tokens")
    assert kubelet.exec("get", "r", "--bucket", "sessions") == "v"


def test_successive_evictions_keep_the_quorum_for_a_client_with_a_dns_cache(kubelet):
    """Each pod is evicted as soon as the previous one is ready. The delays are simulated."""
    engine = kubelet.engine
    # The cluster forms while no pod is ready yet.
    kubelet.install()
    former_address = engine.local[kubelet.pod(4).address]
    grace_seconds = pod_spec(kubelet.manifests)["terminationGracePeriodSeconds"]
    now, cached_until = 0, {}
    for number in [2, 1, 0]:
        engine.stop(kubelet.pod(number), grace_seconds)
        client = kubelet.pod((number + 2) % 3)
        stale = [f"{name}={former_address}" for name, end in cached_until.items() if end >= now]
        if stale:
            client.env["ANNULET_ADDRESS_MAP"] = ",".join(stale)
        engine.exec(client, "put", "k", str(number), "--level", "quorum", "--timeout", "20s")
        kubelet.start(number)
        cached_until[kubelet.pod(number).address] = now + DNS_CACHE_SECONDS
        now += readiness_delay(kubelet.manifests)
        kubelet.await_ready(number)
    assert kubelet.exec("get", "k", "--timeout", "20s") == "0"


def test_overlapping_rollouts_stop_one_pod_at_a_time_with_the_default_values(kubelet):
    kubelet.install()
    with ThreadPoolExecutor() as pool:
        deletions = {pool.submit(kubelet.delete, number): number for number in [1, 2]}
        for deletion in as_completed(deletions):
            assert deletion.result()
            assert len(kubelet.engine.processes) == 2
            kubelet.exec("put", "k", "v", "--level", "quorum")
            kubelet.start(deletions[deletion])
    kubelet.exec(*wait_arguments(3))


def test_an_uninstall_ends_when_the_hooks_have_waited_their_time(kubelet, render):
    short = {"stopWaitSeconds": 8, "readinessDelaySeconds": 1}
    kubelet.manifests = render(short | {"foundAtInstall": True, "settings": {"limits": SMALL_DISK}})
    kubelet.install()
    with ThreadPoolExecutor() as pool:
        assert sorted(pool.map(kubelet.delete, range(3))) == [False, False, True]
    assert kubelet.engine.processes == {}


@pytest.mark.skipif(sys.platform != "linux", reason="sets the CPU affinity")
def test_a_pod_with_one_cpu_is_alive_while_it_opens_its_store(kubelet):
    # Reading a FIFO blocks the node's only runtime thread, as a long migration does.
    kubelet.volume(0).mkdir()
    os.mkfifo(kubelet.volume(0) / "identity.toml")
    cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cpus)})
    try:
        kubelet.start(0)
    finally:
        os.sched_setaffinity(0, cpus)
    with (kubelet.volume(0) / "identity.toml").open("w"):
        assert kubelet.passes(0, "livenessProbe")
        assert not kubelet.passes(0, "readinessProbe")
