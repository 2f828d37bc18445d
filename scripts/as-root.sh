#!/usr/bin/env bash
# Runs tests that mount disks or create network namespaces.
#
#   scripts/as-root.sh COMMAND...
#
# Root runs the command as it is. Another user runs it as root of a user namespace with its own
# mounts and loopback network. Where the system forbids that, the tests that need root skip
# themselves, and this script lists them.
set -euo pipefail

[[ $(id -u) -ne 0 && $(uname -s) == Linux ]] || exec "$@"

export PATH=$PATH:/usr/sbin:/sbin
# `ip netns` keeps its names in /run/netns. The other entries of /run stay visible.
# shellcheck disable=SC2016 # The inner shell expands these.
enter='mount --rbind /run "$0" && mount -t tmpfs tmpfs /run && ln -s "$0"/* /run/ &&
    rm -f /run/netns && ip link set lo up && exec "$@"'
work=$(mktemp -d)
mkdir "$work/run"
trap 'rm -f "$work/skipped"; rmdir "$work/run" "$work"' EXIT
in_namespace=(unshare --user --map-root-user --mount --net sh -c "$enter" "$work/run")

if reason=$("${in_namespace[@]}" sh -c 'ip netns add probe && ip netns exec probe true' 2>&1); then
    "${in_namespace[@]}" "$@"
    exit
fi

code=0
: >"$work/skipped"
ANNULET_SKIPPED_TESTS=$work/skipped "$@" || code=$?
if [[ -s $work/skipped ]]; then
    sort "$work/skipped" | sed 's/^/  /'
    echo "as-root.sh: skipped $(wc -l <"$work/skipped") tests that are counted as passed above." \
        "They need root or a user namespace: $reason"
fi
exit "$code"
