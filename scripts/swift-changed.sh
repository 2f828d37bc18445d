#!/usr/bin/env bash
# Tracks whether the Swift package, the facade or the conformance cases have changed since the Swift
# tests last passed on this machine. A fresh clone has no base commit to compare with, so the record
# is a hash of those files in the cache directory.
#
#   scripts/swift-changed.sh          succeeds if they have changed, or the tests never passed here
#   scripts/swift-changed.sh passed   records the current files as tested
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet
record=$cache/swift-passed
inputs=(bindings/swift examples/swift client-core/src/facade tests/conformance 'scripts/swift*')

hash=$(git ls-files --cached --others --exclude-standard -- "${inputs[@]}" | sort |
    git hash-object --stdin-paths | git hash-object --stdin) || hash=""

if [[ ${1:-} == passed ]]; then
    mkdir -p "$cache"
    echo "$hash" >"$record"
else
    [[ -z $hash || ! -f $record || $(<"$record") != "$hash" ]]
fi
