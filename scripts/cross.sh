#!/usr/bin/env bash
# Compiles for other platforms, and installs the tools for that. zig is the C compiler and linker.
#
#   scripts/cross.sh build PROFILE TARGET  build the Python and Node modules into target/cross
#   scripts/cross.sh check TARGET ARG...   run `cargo check` with these arguments, compiling no C
#
# A target without an installed standard library gets one that is built from its source.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet/cross
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}/cross
export PYO3_BUILD_EXTENSION_MODULE=1 PYO3_NO_PYTHON=1
mkdir -p "$cache"
cd "$root"

provide_standard_library() { # target
    local sysroot version own
    sysroot=$(rustc --print sysroot)
    version=$(rustc --version | cut -d ' ' -f 2)
    [[ ! -d $sysroot/lib/rustlib/$1 ]] || return 0
    export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std
    [[ ! -d $sysroot/lib/rustlib/src ]] || return 0
    own=$cache/rust-$version
    if [[ ! -d $own ]]; then
        if ! command -v micromamba >/dev/null; then
            echo "cross.sh: run \`rustup component add rust-src\`, or install micromamba" >&2
            exit 1
        fi
        rm -rf "$own".{source,new}
        micromamba create --yes --quiet --no-deps --prefix "$own.source" --channel conda-forge \
            "rust-src=$version" >&2
        # The source must be inside the toolchain, so that is copied.
        cp -al "$sysroot" "$own.new" 2>/dev/null || { rm -rf "$own.new" && cp -a "$sysroot" "$own.new"; }
        cp -a "$own.source/lib/rustlib/src" "$own.new/lib/rustlib/"
        mv "$own.new" "$own"
    fi
    PATH=$own/bin:$PATH
}

provide_zig() {
    local home=$cache/zig-0.17.1
    if [[ ! -x $home/bin/cargo-zigbuild ]]; then
        python3 -m venv --clear "$home"
        "$home/bin/pip" install --quiet --disable-pip-version-check ziglang==0.17.1 \
            cargo-zigbuild==0.24.1
    fi
    PATH=$home/bin:$PATH
}

case ${1:-} in
build)
    provide_standard_library "$3"
    provide_zig
    # mimalloc uses __DATE__, which zig refuses in optimised builds.
    export TARGET_CFLAGS=-Wno-date-time
    suffix=
    [[ $3 != *-linux-gnu ]] || suffix=.2.34
    options=(--locked --profile "$2" --target "$3$suffix")
    if [[ $3 != *-windows-gnu ]]; then
        exec cargo zigbuild "${options[@]}" -p annulet-python -p annulet-node
    fi
    # napi-build insists on this library, although the module finds Node's functions itself.
    export LIBNODE_PATH=$cache/libnode
    mkdir -p "$LIBNODE_PATH"
    [[ -e $LIBNODE_PATH/libnode.dll ]] || touch "$LIBNODE_PATH/libnode.dll"
    echo '!<arch>' >"$LIBNODE_PATH/libnode.a"
    # cargo-zigbuild drops rustc's list of exports, and a DLL cannot export all symbols.
    for module in python:PyInit__annulet node:napi_register_module_v1; do
        exports=$cache/${module%:*}.def
        printf 'EXPORTS\n%s\n' "${module#*:}" >"$exports"
        cargo-zigbuild rustc "${options[@]}" -p "annulet-${module%:*}" -- "-Clink-arg=$exports"
    done
    ;;
check)
    provide_standard_library "$2"
    # Build scripts only need their compiler and archiver to leave a file.
    cat >"$cache/no-compiler" <<'SH'
#!/bin/sh
for argument; do
    case $previous$argument in
    -o?* | -Fo?* | -out:?*) file=${previous:+$argument} file=${file:-${argument#-Fo}} ;;
    *.a) file=${file:-$argument} ;;
    esac
    previous=$([ "$argument" != -o ] || echo -o)
done
[ -z "$file" ] || : >"${file#-out:}"
SH
    chmod +x "$cache/no-compiler"
    export TARGET_CC=$cache/no-compiler TARGET_CXX=$cache/no-compiler TARGET_AR=$cache/no-compiler
    export BINDGEN_EXTRA_CLANG_ARGS=-ffreestanding
    cargo check --locked --target "$2" "${@:3}"
    ;;
*)
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
