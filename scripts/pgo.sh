#!/usr/bin/env bash
# Runs a build of the `dist` profile with profile-guided optimisation (PGO).
#
#   scripts/pgo.sh cli|python|node|swift COMMAND...
#
# It builds an instrumented copy of the program or library in target/pgo, trains it with
# scripts/pgo/train.py, and runs COMMAND with the compiler flags that use the profile. Training is
# repeated only when the copy or the training has changed. With GCC, the first training also
# optimises RocksDB, once per machine. PGO=no runs COMMAND without any of this, and PGO=yes fails
# instead of doing so.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
home=${CARGO_TARGET_DIR:-$root/target}/pgo
part=${1:-}
case $part in
cli) file=annulet build=("$root/scripts/packages/build-cli.sh") ;;
python) file='lib_annulet.*' build=("$root/scripts/python.sh" install dist) ;;
node) file='libannulet_node.*' build=("$root/scripts/node.sh" install dist) ;;
swift) file=libannulet_swift.a build=("$root/scripts/swift.sh" install dist) ;;
*)
    sed -n '2,10s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
shift
profile=$home/$part.profdata

compiler() { # field
    rustc -vV | sed -n "s/^$1: //p"
}
host=$(compiler host)
llvm=$(compiler 'LLVM version' | cut -d . -f 1)

# Prints the llvm-profdata of rustc's LLVM version, because others cannot read its profiles.
find_profdata() {
    command -v "$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata" ||
        "$root/scripts/tool.sh" "llvm-profdata-$llvm"
}

# Adds compiler flags. RUSTFLAGS, if it is set, replaces those of .cargo/config.toml.
add_flags() {
    local name=RUSTFLAGS
    [[ -n ${RUSTFLAGS+set} ]] || name=CARGO_TARGET_$(tr 'a-z.-' 'A-Z__' <<<"$host")_RUSTFLAGS
    export "$name=${!name:-} $*"
}

# Selects the RocksDB archive of the server. Another compiler's profiler would clash with rustc's.
link_rocksdb() { # [--instrumented|--optimised]
    [[ $part == cli ]] || return 0
    [[ $("${CXX:-c++}" --version) == *'Free Software Foundation'* ]] || set --
    ROCKSDB_LIB_DIR=$("$root/scripts/rocksdb.sh" "$@")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
    # On arm64 the profiler needs libgcc, and GNU ld does not search earlier libraries again.
    [[ ${1:-} != --instrumented ]] || add_flags -Clink-arg=-lgcov -Clink-arg=-lgcc
}

train() (
    export CARGO_TARGET_DIR=$home PACKAGE_PROFILE=dist
    # Counters are inserted before link-time optimisation, so this build can skip it. Another Cargo
    # profile would do so too, but would change the symbol names that identify the counters.
    add_flags "-Cprofile-generate=$home/raw" -Clto=off -Clinker-plugin-lto=no
    link_rocksdb --instrumented
    "${build[@]}"
    inputs=$({
        find "$home/dist" -maxdepth 1 -name "$file" ! -name '*.d' -exec cat {} +
        find "$root/scripts/pgo" -type f ! -name '*.pyc' -exec cat {} +
    } | cksum)
    if [[ $(cat "$profile.inputs" 2>/dev/null) == "$inputs" && -f $profile ]] &&
        [[ ${ROCKSDB_LIB_DIR:-} != *-instrumented || -d $ROCKSDB_LIB_DIR/profile ]]; then
        return
    fi
    echo "pgo.sh: training $part" >&2
    rm -rf "$home/raw" "$profile.inputs"
    ANNULET_BIN=$server PYTHONPATH=$root/tests/support \
        python3 "$root/scripts/pgo/train.py" "$part" "$home"
    "$profdata" merge --output "$profile" "$home"/raw/*.profraw
    echo "$inputs" >"$profile.inputs"
)

skip() { # reason
    if [[ ${PGO:-} == yes ]]; then
        echo "pgo.sh: PGO=yes, but cannot build with PGO, $1" >&2
        exit 1
    fi
    echo "pgo.sh: building without PGO, $1" >&2
    link_rocksdb
}

if [[ ${PGO:-} == no ]]; then
    link_rocksdb
elif [[ $root$home == *' '* ]]; then
    skip "because compiler flags cannot hold a path with a space"
elif ! profdata=$(find_profdata); then
    skip "which needs llvm-profdata $llvm: run \`rustup component add llvm-tools\`"
else
    server=$home/dist/annulet
    if [[ $part != cli ]]; then
        "$0" cli "$root/scripts/packages/build-cli.sh"
        server=$(dirname "$home")/dist/annulet
    fi
    train
    add_flags "-Cprofile-use=$profile"
    link_rocksdb --optimised
fi
exec "$@"
