#!/usr/bin/env bash
# Checks that crate `annulet` is a compatible successor of the previous release, apart from the
# intended breaks in tests/compat/rust-breaks.txt.
#
# cargo-semver-checks cannot see items that a crate re-exports from another crate. So this script
# documents the client's workspace dependencies too, and tests/compat/rustdoc.py merges them into one.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# It must support the rustdoc JSON format of the Rust version in use.
version=0.52.0
tool=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet/cargo-semver-checks-$version
work=${CARGO_TARGET_DIR:-$root/target}/semver

# Writes the rustdoc JSON of `annulet` and of its workspace dependencies.
document() ( # source destination
    cd "$1"
    export CARGO_TARGET_DIR=$work/target
    unset CARGO_BUILD_TARGET
    names=$(cargo tree --locked --package annulet --edges normal --prefix none |
        awk '$1 ~ /^annulet/ { print $1 }' | sort -u)
    packages=()
    for name in $names; do
        packages+=(--package "$name")
    done
    # Both trees share the compiled third-party crates. Cargo cannot tell their own crates apart.
    cargo clean --quiet --locked "${packages[@]}"
    rm -rf "$CARGO_TARGET_DIR/doc" "$2"
    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="-Z unstable-options --output-format json --cap-lints allow \
        --document-private-items --document-hidden-items" \
        cargo doc --quiet --locked --lib --no-deps "${packages[@]}"
    mkdir -p "$2"
    mv "$CARGO_TARGET_DIR"/doc/*.json "$2"
)

previous=$(awk '/^[0-9]/ { version = $1 } END { print version }' "$root/tests/compat/releases.txt")
released=$("$root/scripts/released.sh" --source "$previous")
# An unoptimised build compiles much sooner and is fast enough for one crate.
[[ -x $tool/bin/cargo-semver-checks ]] || CARGO_PROFILE_DEV_DEBUG=false \
    cargo install --locked --debug --root "$tool" "cargo-semver-checks@$version"

document "$root" "$work/current"
echo "semver.sh: comparing with $previous" >&2
document "$released" "$work/released"
python3 "$root/tests/compat/rustdoc.py" "$work/released" "$work/current"
"$tool/bin/cargo-semver-checks" semver-checks --release-type minor \
    --baseline-rustdoc "$work/released.json" --current-rustdoc "$work/current.json"
