#!/usr/bin/env bash
# Builds a release once per machine, and prints its directory.
#
#   scripts/released.sh [VERSION]           that release of tests/compat/releases.txt, or its last
#   scripts/released.sh --source [VERSION]  only unpack the source, and print its directory
#
# The directory holds the CLI (annulet), the Python package (python/) and the source (source/).
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet
target=${CARGO_TARGET_DIR:-$root/target}/released

unpack() { # destination
    if ! git -C "$root" cat-file -e "$commit^{commit}" 2>/dev/null; then
        echo "released.sh: the released commit ${commit:0:7} is not in this checkout." >&2
        echo "released.sh: use a full clone; in a shallow one, run 'git fetch --unshallow'." >&2
        exit 1
    fi
    mkdir -p "$1"
    git -C "$root" archive "$commit" | tar -x -C "$1"
}

build() {
    local output=$target/quick library=lib_annulet.so
    # With today's `quick` profile, a release can reuse the checkout's libraries.
    awk '/^\[/ { keep = /^\[profile\.quick[].]/ } keep' "$root/Cargo.toml" >"$work/profile.toml"
    echo "released.sh: building $version into $directory (about 5 minutes on two cores, once)" >&2
    # Releases share compiled third-party crates. Cargo cannot tell their own crates apart.
    [[ -d $output ]] || "$root/scripts/libraries.sh" copy "$output"
    rm -rf "$output"/build/annulet*
    ROCKSDB_LIB_DIR=$("$root/scripts/rocksdb.sh" --source "$directory/source")
    (
        cd "$directory/source"
        export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1 CARGO_TARGET_DIR=$target CARGO_INCREMENTAL=0
        unset CARGO_BUILD_TARGET
        # As under maturin, the Python module must not link libpython.
        PYO3_BUILD_EXTENSION_MODULE=1 cargo build --locked --profile quick \
            --config "$work/profile.toml" -p annulet-cli -p annulet-python >&2
    )
    [[ $(uname -s) != Darwin ]] || library=lib_annulet.dylib
    rm -rf "$directory/python"
    cp -R "$directory/source/bindings/python/python" "$directory/python"
    cp "$output/$library" "$directory/python/annulet/_annulet.abi3.so"
    # The CLI marks the build as complete, so it is moved last.
    cp "$output/annulet" "$work/annulet"
    mv "$work/annulet" "$directory/annulet"
}

provide() (
    mkdir -p "$directory"
    # A concurrent run waits for this one. The lock also makes it safe to remove the work
    # directory of a killed run.
    if command -v flock >/dev/null; then
        exec 9>"$cache/released.lock"
        flock 9
        rm -rf "$directory"/build.*
    fi
    work=$(mktemp -d "$directory/build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    if [[ ! -d $directory/source ]]; then
        unpack "$work/source"
        mv "$work/source" "$directory/source"
    fi
    [[ -e $directory/$wanted ]] || build
)

wanted=annulet suffix=
if [[ ${1:-} == --source ]]; then
    wanted=source suffix=/source
    shift
fi
read -r version commit < <(awk -v only="${1:-}" '/^[0-9]/ && (only == "" || only == $1) {
    found = $1 " " $2 } END { print found }' "$root/tests/compat/releases.txt")
if [[ -z $version || $# -gt 1 ]]; then
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi

directory=$cache/released-${commit:0:7}-$(uname -s)-$(uname -m)
[[ -e $directory/$wanted ]] || provide
echo "$directory$suffix"
