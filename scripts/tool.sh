#!/usr/bin/env bash
# Prints the path of a program that a test needs. A program that is not on the PATH is installed:
# from Debian as root, or from conda-forge (with micromamba) or PyPI into the cache directory.
#
#   scripts/tool.sh PROGRAM
set -euo pipefail

cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet/tools
program=${1:-}

case $program in
buildah | chromium | lintian | prometheus) source=debian package=$program ;;
promtool) source=debian package=prometheus ;;
systemd-analyze) source=debian package=systemd ;;
actionlint | docker-compose) source=conda package=$program ;;
helm) source=conda package=kubernetes-helm ;;
minio) source=conda package=minio-server ;;
kubernetes-validate) source=pypi package=kubernetes-validate==1.37.0 ;;
*)
    sed -n '2,5s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac

missing() {
    echo "tool.sh: $program is not installed: $1" >&2
    exit 1
}

install_tool() {
    case $source in
    debian)
        [[ $(id -u) -eq 0 ]] || missing "run \`sudo apt-get install $package\`"
        apt-get update
        DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
            -o DPkg::Lock::Timeout=600 "$package"
        ;;
    conda)
        command -v micromamba >/dev/null || missing "install it, or install micromamba"
        micromamba create --yes --quiet --prefix "$cache/$program" --channel conda-forge "$package"
        ;;
    pypi)
        python3 -m venv --clear "$cache/$program"
        "$cache/$program/bin/pip" install --quiet --disable-pip-version-check "$package"
        ;;
    esac
}

PATH=$PATH:$cache/$program/bin
command -v "$program" >/dev/null || install_tool >&2
command -v "$program"
