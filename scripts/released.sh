#!/usr/bin/env bash
# Builds the latest release once per machine and prints the directory that holds it.
#
#   scripts/released.sh           build it if it is missing, then print the directory
#   scripts/released.sh --source  only unpack its source, then print the source directory
#
# The directory holds the CLI (annulet), the Python package (python/) and the source (source/).
set -euo pipefail

commit=069ecba862a2209b8c5add253546d646fba9e819
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet
directory=$cache/released-${commit:0:7}-$(uname -s)-$(uname -m)

# The release has no `quick` profile. This is a copy of the one in Cargo.toml.
profile=(
    'inherits="release"' opt-level=1 debug-assertions=true overflow-checks=true debug=false
    incremental=true codegen-units=16 'lto="off"'
)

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
    local setting config=() output=$work/target/quick library=lib_annulet.so
    for setting in "${profile[@]}"; do
        config+=(--config "profile.quick.$setting")
    done
    echo "released.sh: building ${commit:0:7} into $directory (several minutes, once)" >&2
    # The release's own script finds the RocksDB version that the release was locked to.
    ROCKSDB_LIB_DIR=$("$directory/source/scripts/rocksdb.sh")
    (
        cd "$directory/source"
        export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1 CARGO_TARGET_DIR=$work/target
        unset CARGO_BUILD_TARGET
        # As under maturin, the Python module must not link libpython.
        PYO3_BUILD_EXTENSION_MODULE=1 cargo build --locked --profile quick "${config[@]}" \
            -p annulet-cli -p annulet-python >&2
    )
    [[ $(uname -s) != Darwin ]] || library=lib_annulet.dylib
    rm -rf "$directory/python"
    cp -R "$directory/source/bindings/python/python" "$directory/python"
    cp "$output/$library" "$directory/python/annulet/_annulet.abi3.so"
    # The CLI marks the build as complete, so it is moved last.
    mv "$output/annulet" "$directory/annulet"
}

case ${1:-} in
"") wanted=$directory/annulet printed=$directory ;;
--source) wanted=$directory/source printed=$directory/source ;;
*)
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac

if [[ ! -e $wanted ]]; then
    mkdir -p "$directory"
    # A concurrent run waits for this one. The lock also makes it safe to remove the work
    # directory of a killed run.
    if command -v flock >/dev/null; then
        exec 9>"$directory/lock"
        flock 9
        rm -rf "$directory"/build.*
    fi
    work=$(mktemp -d "$directory/build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    if [[ ! -d $directory/source ]]; then
        unpack "$work/source"
        mv "$work/source" "$directory/source"
    fi
    [[ -e $wanted ]] || build
fi
echo "$printed"
