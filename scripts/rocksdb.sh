#!/usr/bin/env bash
# Provides RocksDB once per machine, in the cache directory, and prints its ROCKSDB_LIB_DIR.
#
#   scripts/rocksdb.sh           the fully optimised archive; link it with ROCKSDB_STATIC=1
#   scripts/rocksdb.sh --quick   the library of the demo and the short tier; link it without
#
#   --instrumented  an archive that writes a GCC profile to its subdirectory `profile`
#   --optimised     the archive compiled with that profile; see scripts/pgo.sh
#   --print-dir     only print the directory
#   --source DIR    use the RocksDB version and features of another checkout
#
# Cargo would compile RocksDB again for every profile and target directory. The quick library is
# conda-forge's if micromamba can install it, and otherwise a lightly optimised archive. Both are
# slower than the full one, so server/build.rs keeps them out of builds without debug assertions.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
kind=full print_only=false
while (($#)); do
    case $1 in
    --quick | --instrumented | --optimised) kind=${1#--} ;;
    --print-dir) print_only=true ;;
    --source) shift && root=${1:?--source needs a directory} ;;
    *)
        sed -n '2,10s/^# \{0,1\}//p' "$0" >&2
        exit 2
        ;;
    esac
    shift
done

# The version that Cargo.lock pins and the features the workspace asks for.
version=$(awk '/^name = "librocksdb-sys"$/ { getline; gsub(/version = |"/, ""); print; exit }' \
    "$root/Cargo.lock")
features=$(sed -n 's/^rocksdb = .*features = \[\(.*\)\].*$/\1/p' "$root/Cargo.toml" |
    tr -d '" ' | tr ',' '\n' | sort | paste -sd, -)
if [[ -z $version || -z $features ]]; then
    echo "rocksdb.sh: no librocksdb-sys in Cargo.lock or no rocksdb features in Cargo.toml" >&2
    exit 1
fi

# RocksDB picks its checksum code when it is compiled. Without these flags it checksums in
# software, which costs two thirds of the CPU of a large value.
arch=$(uname -m)
case $arch in
    x86_64) flags="-msse4.2 -mpclmul" ;;
    aarch64) flags="-march=armv8-a+crc+aes+crypto" ;;
    *) flags="" ;;
esac
# On macOS, fsync leaves data in the drive's cache. RocksDB uses F_FULLFSYNC only with this macro,
# which librocksdb-sys does not define.
[[ $(uname -s) != Darwin ]] || flags+=" -DHAVE_FULLFSYNC"

# The key has every variable that selects the C++ compiler or its flags.
compiler=$(env | grep -E '^((HOST_|TARGET_)?CXX|ROCKSDB_CXX_STD=|CRATE_CC_NO_DEFAULTS=)' | sort) || true
key=("$(uname -s)" "$arch" "$flags" "$compiler")
# Increase this when `download` changes its files.
[[ $kind != quick ]] || key+=(2)
hash=$(printf '%s\n' "${key[@]}" | cksum | awk '{ printf "%08x", $1 }')
cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet
directory=$cache/rocksdb-${version%%+*}-${features//,/-}-$hash-$kind

profile=${directory%-*}-instrumented/profile
case $kind in
instrumented) flags+=" -fprofile-generate=$profile -fprofile-update=prefer-atomic" ;;
# Code that the training does not reach, such as recovery, is still optimised for speed.
optimised) flags+=" -fprofile-use=$profile -fprofile-correction -fprofile-partial-training" ;;
esac

if $print_only || [[ -d $directory ]]; then
    echo "$directory"
    exit 0
fi

# Puts conda-forge's shared library into $work/lib. Its soname becomes its absolute path, so that
# programs find it without a run path of their own.
download() {
    [[ $(uname -s) == Linux && -z $compiler ]] && command -v micromamba >/dev/null || return
    local prefix=$cache/conda-rocksdb-${version#*+}
    echo "rocksdb.sh: installing RocksDB ${version#*+} from conda-forge (under a minute, once)"
    [[ -x $prefix/bin/patchelf ]] || micromamba create --yes --quiet --prefix "$prefix" \
        --override-channels --channel conda-forge "rocksdb=${version#*+}=*_default" patchelf || return
    cp -L "$prefix/lib/librocksdb.so" "$work/lib/" &&
        "$prefix/bin/patchelf" --set-soname "$directory/librocksdb.so" "$work/lib/librocksdb.so" &&
        "$prefix/bin/patchelf" --force-rpath --set-rpath "$prefix/lib" "$work/lib/librocksdb.so" &&
        # It can need a newer C++ library than the system has, which Luau would otherwise load
        # first. This copy only tells the linker the path of the newer one.
        cp -L "$prefix/lib/libstdc++.so.6" "$work/lib/libstdc++.so" &&
        "$prefix/bin/patchelf" --set-soname "$prefix/lib/libstdc++.so.6" "$work/lib/libstdc++.so"
}

# Writes a project that depends on librocksdb-sys alone. The workspace's lockfile keeps lz4-sys and
# zstd-sys at the versions that they will be linked with.
write_project() {
    mkdir -p "$work/project/src"
    cp "$root/Cargo.lock" "$work/project/"
    echo 'use librocksdb_sys as _;' >"$work/project/src/lib.rs"
    cat >"$work/project/Cargo.toml" <<TOML
[package]
name = "rocksdb-archive"
version = "0.0.0"
edition = "2024"

[workspace]

[dependencies.librocksdb-sys]
version = "=${version%%+*}"
default-features = false
features = ["${features//,/\", \"}"]
TOML
}

# Joins some 340 sources into a few. Most of the time goes into reading the same headers for each,
# so that takes a quarter as long.
join_sources() { # crate
    local sources=$1/rocksdb_lib_sources.txt
    awk -v crate="$1" -v joined=12 '
        NF && $1 != "util/build_version.cc" { source[count++] = $1 }
        END {
            for (i = 0; i < count; i++) {
                name = sprintf("joined_%02d.cc", int(i * joined / count))
                if (name != last) print last = name
                print "#include \"" source[i] "\"" >(crate "/rocksdb/" name)
            }
        }
    ' "$sources" >"$work/joined.txt"
    mv "$work/joined.txt" "$sources"
}

# Puts an archive into $work/lib.
compile() (
    local level=3 minutes="6 to 11" manifest crate=$work/librocksdb-sys
    [[ $kind != quick ]] || level=1 minutes="4 to 7"
    echo "rocksdb.sh: compiling RocksDB ${version#*+} at -O$level" \
        "($kind; $minutes minutes on two cores, once)"
    write_project
    cd "$work/project"
    # The caller's settings would link an archive instead of building one, or change its flags.
    unset ROCKSDB_LIB_DIR ROCKSDB_STATIC CARGO_BUILD_TARGET RUSTFLAGS CARGO_ENCODED_RUSTFLAGS \
        "${!CARGO_PROFILE_@}" "${!CARGO_TARGET_@}"
    manifest=$(cargo metadata --quiet --format-version 1 |
        grep -o '"manifest_path":"[^"]*/librocksdb-sys[^"/]*/Cargo.toml"' | cut -d '"' -f 4)
    cp -R "$(dirname "$manifest")" "$crate"
    join_sources "$crate"
    CARGO_TARGET_DIR=$work/target CXXFLAGS="$flags ${CXXFLAGS:-}" \
        cargo build --quiet --release --config "profile.release.opt-level=$level" \
        --config "patch.crates-io.librocksdb-sys.path='$crate'"
    cp "$work"/target/release/build/librocksdb-sys/*/out/librocksdb.a "$work/lib/"
    # GCC only warns about a missing profile, and cargo hides the warning.
    if [[ $kind == optimised ]] && ! grep -qF .text.hot. "$work/lib/librocksdb.a"; then
        echo "rocksdb.sh: the compiler found no profile in $profile" >&2
        exit 1
    fi
    # Without ROCKSDB_STATIC the archive is linked after cargo's own LZ4 and Zstandard, where GNU ld
    # does not look back. This linker script names copies of them.
    if [[ $kind == quick && $(uname -s) == Linux ]]; then
        cp "$work"/target/release/build/{lz4,zstd}-sys/*/out/lib*.a "$work/lib/"
        echo 'GROUP(librocksdb.a liblz4.a libzstd.a)' >"$work/lib/librocksdb.so"
    fi
)

mkdir -p "$cache"
# A concurrent run waits for this one. Without flock both compile, and the first result is kept.
if command -v flock >/dev/null; then
    exec 9>"$cache/rocksdb.lock"
    flock 9
    # The lock makes it safe to remove the work directory of a killed run.
    rm -rf "$cache"/rocksdb-build.*
fi
if [[ ! -d $directory ]]; then
    case $kind in
    # GCC finds a profile by the path of its object file, so both builds use the same directory.
    instrumented | optimised) work=$cache/rocksdb-build.pgo && mkdir "$work" ;;
    *) work=$(mktemp -d "$cache/rocksdb-build.XXXXXX") ;;
    esac
    trap 'rm -rf "$work"' EXIT
    mkdir "$work/lib"
    if [[ $kind != quick ]] || ! download >&2; then
        rm -f "$work"/lib/*
        compile >&2
    fi
    # The rename is atomic, so an incomplete library is never found under the final name.
    [[ -d $directory ]] || mv "$work/lib" "$directory"
fi
echo "$directory"
