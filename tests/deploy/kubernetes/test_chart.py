"""Follows the Kubernetes guides on a real node, while an application writes."""

from __future__ import annotations

import itertools
import json
import os
import re
import socket
import ssl
import textwrap
import threading
from contextlib import contextmanager, suppress

import annulet
import annulet.sync

from backups import KEYS, minio
from containers import CHART, member_ids
from harness import PATIENCE, ROOT, check_no_refusals, execute, wait_for
from kube_node import NODE, kubernetes, run

KUBECTL = "kubectl --namespace shop"
GATEWAY = "annulet-gateway.shop.svc"
# All pods share one small machine. The chart's delays keep their defaults.
SMALL = {"requests": {"cpu": "50m", "memory": "128Mi"}}
VALUES = {
    "antiAffinity": "soft",
    "resources": SMALL,
    "gateway": {"resources": SMALL},
    "backup": {"resources": SMALL},
    "settings": {"limits": {"disk_ballast_bytes": 0, "disk_soft_percent": 100}},
}


class Operator:
    """Runs commands in one directory, with the admin profile that the guide issues."""

    def __init__(self, build, root):
        self.root = root
        self.env = build.env(root / "certs/alice.toml") | KEYS
        self.env["PATH"] = f"{build.binary.parent}{os.pathsep}{self.env['PATH']}"

    def shell(self, script):
        command = ["bash", "-euo", "pipefail", "-c", script.replace("deploy/helm/annulet", CHART)]
        return execute(command, self.env, cwd=self.root, timeout=10 * PATIENCE).stdout

    def follow(self, page, section, replacements=()):
        """Runs all commands of a section of the manual."""
        text = (ROOT / "docs/operations" / page).read_text()
        text = text.split(f"\n## {section}\n")[1].split("\n## ")[0]
        script = "".join(map(textwrap.dedent, re.findall(r"(?s)```sh\n(.*?) *```", text)))
        for old, new in replacements:
            assert old in script, script
            script = script.replace(old, new)
        self.shell(script)

    def settled_members(self):
        """Waits for the rollout and the rebalance, and checks the nodes' logs."""
        self.shell(f"{KUBECTL} rollout status statefulset annulet")
        status = self.shell("annulet --json cluster status --wait --nodes 3 --timeout 300s")
        for number in range(3):
            check_no_refusals(run(f"{KUBECTL} logs annulet-{number}"))
        return member_ids(status)

    def redis(self, command):
        """The first line of the gateway's reply."""
        tls = ssl.create_default_context(cafile=self.root / "web/ca.pem")
        password = (self.root / "web/tokens").read_text().strip()
        with (
            socket.create_connection((f"{GATEWAY}.cluster.local", 6379), 5) as plain,
            tls.wrap_socket(plain, server_hostname=GATEWAY) as connection,
            connection.makefile("rb") as replies,
        ):
            connection.sendall(f"AUTH default {password}\r\n{command}\r\n".encode())
            assert replies.readline() == b"+OK\r\n"
            return replies.readline().strip()


@contextmanager
def writing(write):
    """Writes new keys in a thread. Yields the list of acknowledged ones, and allows no failure."""
    acknowledged, failures, stop = [], [], threading.Event()

    def work():
        for number in itertools.count():
            try:
                write(f"key:{number}")
                acknowledged.append(f"key:{number}")
            except Exception as error:
                failures.append(error)
            if stop.wait(0.05):
                return

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        thread.join()
    assert acknowledged and not failures, failures[:5]


def check_present(client, keys_by_bucket):
    for name, keys in keys_by_bucket.items():
        bucket = client.bucket(name)
        entries = {key: bucket.get(key) for key in keys}
        assert not [key for key in keys if not entries[key] or entries[key].value != key.encode()]


def lose_volumes(operator, *numbers):
    claims = " ".join(f"data-annulet-{number}" for number in numbers)
    pods = " ".join(f"annulet-{number}" for number in numbers)
    operator.shell(f"{KUBECTL} delete pvc {claims} --wait=false")
    operator.shell(f"{KUBECTL} delete pod {pods} --now")
    for pod in pods.split():
        operator.shell(f"{KUBECTL} wait pod {pod} --for create --timeout 300s")


def await_ready(operator, *numbers):
    pods = " ".join(f"annulet-{number}" for number in numbers)
    operator.shell(f"{KUBECTL} wait pod {pods} --for condition=Ready --timeout 300s")


def found_again(operator):
    """The upgrades have deleted the Job of the install, so the empty pods wait."""
    assert "annulet-found" not in run(f"{KUBECTL} get jobs")
    waits = f"{KUBECTL} logs annulet-0 | grep 'none of them is asked to found'"
    operator.shell(f"until {waits}; do sleep 1; done")
    operator.follow("kubernetes.md", "Found a cluster by hand")
    await_ready(operator, 0, 1, 2)


def operate(operator, client, endpoint):
    """Updates, repairs and backs up the cluster. Returns the keys that the backup must have."""

    def through_gateway(key):
        assert (reply := operator.redis(f"SET {key} {key}")) == b"+OK", reply

    members = operator.settled_members()
    with (
        writing(lambda key: client.bucket("default").put(key, key)) as direct,
        writing(through_gateway) as proxied,
    ):
        pods = f"{KUBECTL} get pod annulet-0 annulet-1 annulet-2 -o jsonpath={{..metadata.uid}}"
        before = set(run(pods).split())
        operator.shell(
            "helm upgrade annulet deploy/helm/annulet --namespace shop --reuse-values"
            " --set podAnnotations.revision=second"
        )
        assert operator.settled_members() == members
        assert before.isdisjoint(run(pods).split())

        lose_volumes(operator, 1)
        await_ready(operator, 1)
        assert len(operator.settled_members() & members) == 2

        saved = {"default": list(direct), "sessions": list(proxied)}
        operator.follow("nightly-backups.md", "Create the keys")
        operator.env["recipient"] = operator.shell("age-keygen -y identity.txt").strip()
        operator.follow("nightly-backups.md", "Kubernetes", [("https://s3.example.net", endpoint)])
    check_present(client, {"default": direct, "sessions": proxied})
    operator.settled_members()
    return saved


def test_no_write_is_lost_from_the_install_to_a_restore(current, tool, tmp_path):
    values = tmp_path / "values.json"
    values.write_text(json.dumps(VALUES))
    with (
        kubernetes(tmp_path / "node"),
        minio(tool("minio"), tmp_path / "s3", host="0.0.0.0") as s3,
    ):
        operator = Operator(current, tmp_path)
        registry = "--set image.repository=registry.example.net/annulet"
        operator.follow("kubernetes.md", "Install", [(registry, f"--values {values}")])
        operator.follow("gateway.md", "Kubernetes")

        def answers(command, reply):
            with suppress(OSError):
                return operator.redis(command) == reply

        wait_for("the gateway's Service", lambda: answers("PING", b"+PONG"))
        with annulet.sync.connect(profile=tmp_path / "certs/web.toml") as client:
            endpoint = f"http://{NODE}:{s3.port}"
            saved = operate(operator, client, endpoint)

            members = operator.settled_members()
            lose_volumes(operator, 0, 1, 2)
            found_again(operator)
            assert operator.settled_members().isdisjoint(members)
            operator.env["AWS_ENDPOINT_URL"] = endpoint
            listed = operator.shell("annulet backup list s3://backups/shop")
            (name,) = re.findall(r"(?m)^first-backup-\S+", listed)
            operator.shell(f"annulet restore s3://backups/shop/{name} --identity identity.txt")

            # Neither the client nor the gateways were restarted.
            def follows():
                with suppress(annulet.Error):
                    return client.bucket("default").get(saved["default"][0])

            wait_for("the client to follow", follows)
            check_present(client, saved)
            wait_for("a gateway to follow", lambda: answers("EXISTS key:0", b":1"))
        assert set(run(f"{KUBECTL} get pods -o jsonpath={{..restartCount}}").split()) == {"0"}
