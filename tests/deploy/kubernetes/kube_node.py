"""A real Kubernetes with one node and no registry, in the namespaces of scripts/kubernetes.sh."""

from __future__ import annotations

import hashlib
import json
import os
import secrets
import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness import execute, running, wait_for

NODE = "10.201.0.1"
PODS = "10.202.0.0/24"
SERVICES = "10.203.0.0/24"
VOLUMES = 8
# The kubelet sets these for the whole machine, so it gets copies.
KERNEL_SETTINGS = [
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
]


def run(command, **options):
    return execute(command.split(), **options).stdout


def write_json(path, value):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(value))
    return path


def isolate(root):
    """Creates the node's network, and redirects what Kubernetes writes outside its directories."""
    assert os.environ.get("ANNULET_IMAGE"), "run this with `make test-kubernetes`"
    assert not run("ip link show up"), "the network namespace must be new"
    run("mount --make-rshared /")
    run("mount -t tmpfs tmpfs /run")
    for name in KERNEL_SETTINGS:
        if (setting := Path("/proc/sys", name)).exists():
            (root / setting.name).write_text(setting.read_text())
            run(f"mount --bind {root / setting.name} {setting}")
    for path in map(Path, ["/var/log", "/var/lib/kubelet", "/var/lib/cni"]):
        for directory in [path, root / path.name]:
            directory.mkdir(exist_ok=True)
        run(f"mount --bind {root / path.name} {path}")
    (root / "resolv.conf").write_text(f"nameserver {NODE}\n")
    run(f"mount --bind {root}/resolv.conf /etc/resolv.conf")
    run("ip link set lo up")
    run("ip link add node up type bridge")
    run(f"ip address add {NODE}/24 dev node")
    run("ip route add default dev node")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]


def sandbox_image(root):
    """The image that holds a pod's namespaces, as an archive in Docker's format."""
    (root := root / "sandbox").mkdir()
    (root / "idle.c").write_text("#include <unistd.h>\nint main(void) { while (1) pause(); }\n")
    run("cc -static -o idle idle.c", cwd=root)
    run("tar -cf layer.tar idle", cwd=root)
    digest = hashlib.sha256((root / "layer.tar").read_bytes()).hexdigest()
    image = {
        "os": "linux",
        "architecture": run("dpkg --print-architecture").strip(),
        "config": {"Entrypoint": ["/idle"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    write_json(root / "image.json", image)
    entry = {"Config": "image.json", "RepoTags": ["sandbox:1"], "Layers": ["layer.tar"]}
    write_json(root / "manifest.json", [entry])
    run("tar -cf image.tar manifest.json image.json layer.tar", cwd=root)
    return root / "image.tar"


def start_runtime(root, start):
    """Starts containerd with the images. Returns its client's command."""
    ipam = {"type": "host-local", "subnet": PODS, "routes": [{"dst": "0.0.0.0/0"}]}
    network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": ipam}]}
    write_json(root / "networks/pods.conflist", network)
    # The native snapshotter works on any file system.
    (root / "containerd.toml").write_text(f"""
        version = 2
        root = "{root}/containerd"
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "sandbox:1"
        restrict_oom_score_adj = true
        containerd.snapshotter = "native"
        cni.bin_dir = "/usr/lib/cni"
        cni.conf_dir = "{root}/networks"
    """)
    start(f"containerd --config {root}/containerd.toml")
    ctr = "ctr --namespace k8s.io"
    wait_for("containerd", lambda: run(f"{ctr} namespaces list", code=None))
    for image in [sandbox_image(root), os.environ["ANNULET_IMAGE"]]:
        run(f"{ctr} images import --snapshotter native {image}")
    return ctr


def start_control_plane(root, start):
    token, key = secrets.token_hex(), root / "accounts.key"
    (root / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    run(f"openssl genrsa -out {key} 2048")
    server = {"server": f"https://{NODE}:6443", "insecure-skip-tls-verify": True}
    access = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    config = write_json(root / "kubeconfig", access)
    config.chmod(0o600)
    os.environ |= {"KUBECONFIG": str(config), "KUBECACHEDIR": str(root / "cache")}
    start(f"etcd --data-dir {root}/etcd")
    start(
        f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {NODE}"
        f" --cert-dir {root}/api --token-auth-file {root}/tokens.csv --authorization-mode RBAC"
        f" --service-cluster-ip-range {SERVICES} --service-account-issuer https://test"
        f" --service-account-key-file {key} --service-account-signing-key-file {key}"
        " --kubelet-preferred-address-types InternalIP"
    )
    wait_for("the API server", lambda: run("kubectl get --raw /readyz", code=None) == "ok")
    alone = f"--kubeconfig {config} --leader-elect=false"
    start(f"kube-controller-manager {alone} --service-account-private-key-file {key}")
    start(f"kube-scheduler {alone}")


def start_node(root, start):
    config = os.environ["KUBECONFIG"]
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "clusterDNS": [NODE],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        # It shares the machine, so it must not manage its memory, disk or cgroups.
        "cgroupDriver": "cgroupfs",
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [],
        "evictionHard": {"memory.available": "100Mi"},
        "failSwapOn": False,
        "imageGCHighThresholdPercent": 100,
        "localStorageCapacityIsolation": False,
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
    }
    file = write_json(root / "kubelet.json", kubelet)
    identity = f"--kubeconfig {config} --hostname-override node"
    start(f"kubelet {identity} --config {file} --node-ip {NODE}")
    start(
        f"kube-proxy {identity} --oom-score-adj 0 --conntrack-max-per-core 0"
        " --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0"
    )
    # Answers are cached for 30 seconds, as in most clusters.
    (root / "Corefile").write_text(f"""
        . {{
            bind {NODE}
            cache 30
            kubernetes cluster.local {{
                ttl 30
                kubeconfig {config} test
            }}
        }}
    """)
    start(f"coredns -conf {root}/Corefile")
    wait_for("the node", lambda: " Ready " in run("kubectl get nodes"))


def create_volume(directory):
    directory.mkdir()
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["node"]}
    volume = {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": directory.name},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "20Gi"},
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        },
    }
    run(f"kubectl create --filename {write_json(directory.with_suffix('.json'), volume)}")


@contextmanager
def kubernetes(root):
    """Runs the node, with empty local volumes. `kubectl` and `helm` reach it within the block."""
    root.mkdir()
    isolate(root)

    def starter(stack):
        def start(command):
            words = command.split()
            stack.enter_context(running(words, root / words[0]))

        return start

    def remove_containers():
        """Unlike the end of the namespaces, this also removes their cgroups."""
        for task in run(f"{ctr} tasks list --quiet").split():
            run(f"{ctr} tasks delete --force {task}", code=None)

    with ExitStack() as stack:
        ctr = start_runtime(root, starter(stack))
        stack.callback(remove_containers)
        start_control_plane(root, starter(stack))
        start_node(root, starter(stack))
        for number in range(VOLUMES):
            create_volume(root / f"volume-{number}")
        yield
    # Each container has a whole copy of its image.
    shutil.rmtree(root / "containerd", ignore_errors=True)
