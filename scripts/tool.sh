#!/usr/bin/env bash
# Prints the path of a program that a test or a benchmark needs. A missing program is installed from
# Debian, from conda-forge (with micromamba) or from PyPI, into the cache directory if possible.
#
#   scripts/tool.sh PROGRAM
#   scripts/tool.sh --find PROGRAM  install nothing, and fail if the program is missing
set -euo pipefail

cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet/tools
find_only=false
if [[ ${1:-} == --find ]]; then
    find_only=true
    shift
fi
program=${1:-}
home=$cache/$program
# The Debian packages of an interpreter's libraries, and arguments that fail without them.
libraries=() probe=()
# Whether only the copy in the cache directory has the right version.
own=false

case $program in
buildah | chromium | iptables | lintian | mmdebstrap | runc | zstd) source=debian package=$program ;;
aarch64-linux-gnu-gcc)
    source=debian package=gcc-aarch64-linux-gnu libraries=(libc6-dev-arm64-cross)
    ;;
ip) source=debian package=iproute2 ;;
/usr/lib/cni/ptp) source=debian package=containernetworking-plugins ;;
age | age-keygen) source=debian package=age ;;
etcd) source=debian package=etcd-server ;;
# Installing this package would register an emulator with the kernel.
qemu-aarch64-static) source=unpacked package=qemu-user-static ;;
# Installing this package would start a system service.
prometheus | promtool) source=unpacked package=prometheus ;;
containerd) source=unpacked package=containerd ;;
actionlint | cargo-deny | cargo-nextest | coredns | docker-compose) source=conda package=$program ;;
# This package has the other programs of Kubernetes too.
kube-apiserver) source=conda package=kubernetes=1.34 ;;
helm) source=conda package=kubernetes-helm ;;
systemd-analyze) source=debian package=systemd ;;
llvm-profdata-*) source=conda package=llvm-tools-${program##*-} ;;
mdbook) source=conda package=mdbook=0.5 ;;
minio) source=conda package=minio-server ;;
python3.13 | python3.15) source=conda package=python=${program#python} ;;
valkey-server | valkey-cli | valkey-benchmark)
    source=conda package=valkey-server=9.1 home=$cache/valkey-server
    ;;
tclsh) source=debian package=tcl ;;
php)
    source=debian package=php-cli libraries=(php-redis php-laravel-framework)
    probe=(-r 'new Redis; require "Illuminate/Cache/autoload.php";')
    ;;
# The servers that `annulet import` is tested against, as in `redis-server-6.2`.
redis-server-*) source=conda package=redis-server=${program##*-} program=redis-server own=true ;;
ruby)
    source=debian package=ruby libraries=(ruby-activesupport ruby-redis)
    probe=(-r active_support -r redis -e '')
    ;;
kvrocks) source=conda package=kvrocks=2.14 ;;
kubernetes-validate) source=pypi package=kubernetes-validate==1.37.0 ;;
*)
    sed -n '2,6s/^# \{0,1\}//p' "$0" >&2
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
        local packages=("$package" "${libraries[@]}")
        [[ $(id -u) -eq 0 ]] || missing "run \`sudo apt-get install ${packages[*]}\`"
        apt-get update
        DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
            -o DPkg::Lock::Timeout=600 "${packages[@]}"
        ;;
    unpacked)
        [[ $(id -u) -ne 0 ]] || apt-get update
        mkdir -p "$home"
        (cd "$home" && apt-get download "$package" && dpkg-deb -x ./*.deb . && rm ./*.deb)
        ;;
    conda)
        command -v micromamba >/dev/null || missing "install it, or install micromamba"
        micromamba create --yes --quiet --prefix "$home" --channel conda-forge "$package"
        ;;
    pypi)
        python3 -m venv --clear "$home"
        "$home/bin/pip" install --quiet --disable-pip-version-check "$package"
        ;;
    esac
}

is_installed() {
    command -v "$program" >/dev/null || return
    ((${#probe[@]} == 0)) || "$program" "${probe[@]}" &>/dev/null
}

# pyenv puts a shim on the PATH that fails unless its version is selected.
if [[ $program == python* ]] && ! "$program" --version &>/dev/null; then
    PATH=$home/bin:$PATH
    [[ -x $home/bin/$program ]] || { ! $find_only && install_tool >&2; } || exit 1
fi
PATH=$PATH:$home/bin:$home/usr/bin
! $own || program=$home/bin/$program
if ! is_installed; then
    $find_only && exit 1
    install_tool >&2
fi
command -v "$program"
