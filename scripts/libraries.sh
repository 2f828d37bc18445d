#!/usr/bin/env bash
# Keeps the libraries that a checkout has compiled for tests and lints, for the next clone on this
# machine. After a dependency changes, the others are still restored and reused.
#
#   scripts/libraries.sh restore   put them into target/, if they are kept and nothing is built yet
#   scripts/libraries.sh keep      keep those of target/ in the cache folder, in place of older ones
#   scripts/libraries.sh copy DIR  copy those of target/, if any, into the output of another build
#
# Nothing of this project's own crates is kept, so every clone compiles all of these. Cargo decides
# as ever whether a library that it finds will do.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
built=${CARGO_TARGET_DIR:-$root/target}/quick
cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet
checksum() { cksum | cut -d ' ' -f 1; }
# Another compiler can use none of an archive, and other manifests can use most of it.
prefix=$cache/libraries-$(rustc -vV | checksum)
archive=$prefix-$(cat "$root"/{Cargo.lock,Cargo.toml,.cargo/config.toml} | checksum).tar

pack() (
    cd "$built"
    # Cargo compares the times of files, which only this format has to the nanosecond.
    find build -mindepth 1 -maxdepth 1 ! -name '*annulet*' | tar --format=posix -cf - -T -
)

restore() {
    [[ -f $archive ]] || archive=$(compgen -G "$prefix-*.tar" | head -n 1) || true
    [[ -f $archive && ! -e $built ]] || return 0
    mkdir -p "$built"
    tar -C "$built" -xf "$archive" && return
    echo "libraries.sh: $archive cannot be read, and is removed: all is compiled anew" >&2
    rm -rf "$built" "$archive"
}

keep() {
    [[ -d $built/build ]] || return 0
    # An archive from a failed build is incomplete, so it is replaced when more has been compiled.
    [[ ! -f $archive ||
        -n $(find "$built/build" -name 'annulet*' -prune -o -name 'lib*' -newer "$archive" -print) ]] ||
        return 0
    mkdir -p "$cache"
    part=$(mktemp "$cache/libraries.XXXXXX")
    trap 'rm -f "$part"' EXIT
    pack >"$part"
    rm -f "$cache"/libraries-*.tar
    mv "$part" "$archive"
}

case "${1:-}" in
restore | keep)
    "$1"
    ;;
copy)
    mkdir -p "$2"
    [[ ! -d $built/build ]] || pack | tar -C "$2" -xf -
    ;;
*)
    sed -n '2,7s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
