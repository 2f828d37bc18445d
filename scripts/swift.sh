#!/usr/bin/env bash
# The Swift package, with a toolchain of its own where the machine has none.
#
#   scripts/swift.sh install PROFILE [PREFIX]
#                        build the native library, and put it where pkg-config finds it: below
#                        target/, or PREFIX
#   scripts/swift.sh generate|check PROFILE
#                        write the committed code that calls the library, or check that it is current
#   scripts/swift.sh build|test|run ARGS...
#                        run Swift's own command in the package's folder, or in SWIFT_PACKAGE's
#
# SWIFT_CONFIGURATION is debug, or release.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
package=$root/bindings/swift
target=${CARGO_TARGET_DIR:-$root/target}
home=$target/swift

output_of() { # profile
    echo "$target/$([[ $1 == dev ]] && echo debug || echo "$1")"
}

install() { # profile prefix
    local folder
    cd "$root"
    cargo build --locked --profile "$1" -p annulet-swift
    folder=$(output_of "$1")
    # What the README shows is compiled and run with the other tests.
    awk -f "$root/scripts/swift-readme.awk" "$package/README.md" \
        >"$package/Tests/AnnuletTests/ReadmeTests.swift"
    # The name in place of what may be linked from there at this moment.
    cp "$folder/libannulet_swift.a" "$2/lib/.libannulet_swift.a.new"
    # Names of functions stay, for what a fault prints.
    strip -S "$2/lib/.libannulet_swift.a.new"
    mv "$2/lib/.libannulet_swift.a.new" "$2/lib/libannulet_swift.a"
    describe >"$2/lib/pkgconfig/annulet-swift.pc"
    # SwiftPM does not see that a library has changed: what was linked with the old one goes.
    rm -rf "$home"/*/*/*/*.xctest "$home"/*/*/*/{bench,calls,sessions}
}

# Writes the modules AnnuletCore and annuletFFI, from the library's description of its exports.
generate() { # profile directory
    local generator library
    cd "$root"
    cargo build --locked --profile "$1" -p annulet-swift
    # In a call of its own, so that the library is built without what only this needs.
    cargo build --locked --profile "$1" -p annulet-swift-generator
    generator=$(output_of "$1")/annulet-swift-generator
    library=$(output_of "$1")/libannulet_swift.a
    rm -rf "$2/AnnuletCore" "$2/annuletFFI"
    mkdir -p "$2/AnnuletCore" "$2/annuletFFI"
    "$generator" "$library" "$2/AnnuletCore" --swift-sources
    "$generator" "$library" "$2/annuletFFI" \
        --headers --modulemap --module-name annuletFFI --modulemap-filename module.modulemap
}

describe() {
    local version
    version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
    cat <<PC
prefix=\${pcfiledir}/../..
libdir=\${prefix}/lib

Name: annulet-swift
Description: The native library of the Swift package of Annulet
Version: $version
Libs: -L\${libdir} -lannulet_swift -lm
PC
}

case "${1:-}" in
install)
    prefix=${3:-$home/prefix}
    # Said before the library is built, which takes minutes.
    { mkdir -p "$prefix/lib/pkgconfig" && [[ -w $prefix/lib && -w $prefix/lib/pkgconfig ]]; } || {
        echo "swift.sh: nothing can be written to $prefix/lib: name another PREFIX" >&2
        exit 1
    }
    install "$2" "$(cd "$prefix" && pwd)"
    ;;
generate)
    generate "$2" "$package/Sources"
    ;;
check)
    generate "$2" "$home/generated"
    for module in AnnuletCore annuletFFI; do
        diff -ru "$package/Sources/$module" "$home/generated/$module" || {
            echo "swift.sh: $module is out of date: run \`scripts/swift.sh generate $2\`" >&2
            exit 1
        }
    done
    ;;
build | test | run)
    folder=$(cd "${SWIFT_PACKAGE:-$package}" && pwd -P)
    # A toolchain of its own sees these only. What was built may lie elsewhere, and the files of the
    # tests' clusters do.
    mkdir -p "$home"
    export SWIFT_ENV_BIND=$root:$target${ANNULET_TESTBED_FOLDERS:+:$ANNULET_TESTBED_FOLDERS}
    # The servers of the short tier may load RocksDB and its libraries from the cache.
    [[ ! -f ${ROCKSDB_LIB_DIR:-}/librocksdb.so ]] || SWIFT_ENV_BIND+=:$(dirname "$ROCKSDB_LIB_DIR")
    # What the tests run.
    export ANNULET_EXAMPLE=$home/swift-sessions/debug/sessions
    command=$1
    shift
    export PKG_CONFIG_PATH=$home/prefix/lib/pkgconfig${PKG_CONFIG_PATH:+:$PKG_CONFIG_PATH}
    exec "$root/scripts/swift-env.sh" run "$folder" swift "$command" \
        --scratch-path "$home/$(basename "$(dirname "$folder")")-$(basename "$folder")" \
        --configuration "${SWIFT_CONFIGURATION:-debug}" "$@"
    ;;
*)
    sed -n '2,12s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
