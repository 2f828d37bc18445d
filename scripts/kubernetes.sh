#!/usr/bin/env bash
# Builds the image, and runs a command as root in new namespaces, with the programs of a Kubernetes
# node on its PATH. The namespaces have no link to the outside, and end with all their processes.
#
#   PREBUILT_CLI=path/to/annulet scripts/kubernetes.sh COMMAND...
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
if [[ $(id -u) -ne 0 ]]; then
    echo "kubernetes.sh: containerd needs root: run this with sudo" >&2
    exit 1
fi
for program in containerd runc /usr/lib/cni/ptp ip iptables etcd kube-apiserver coredns helm \
    minio age-keygen; do
    PATH=$PATH:$(dirname "$("$root/scripts/tool.sh" "$program")")
done

ANNULET_DIST=$(mktemp -d)
trap 'rm -rf "$ANNULET_DIST"' EXIT
export ANNULET_DIST
"$root/scripts/packages/image.sh"
# The shell stays as process 1, which reaps orphans.
ANNULET_IMAGE=$(echo "$ANNULET_DIST"/*.oci.tar) \
    unshare --net --mount --pid --mount-proc --kill-child bash -c '"$@"; exit' init "$@"
