#!/usr/bin/env bash
# Tests the gateway's Redis protocol with real clients; see tests/redis/README.md.
#
#   ANNULET_BIN=PATH scripts/redis.sh test [PYTEST_ARGUMENT...]    paths are relative to tests/redis
#   scripts/redis.sh lint    check the Python types, and the syntax of the PHP and Ruby files
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
run=("$root/scripts/python.sh" run)
packages=$root/target/python/redis
[[ -z ${ANNULET_BIN:-} ]] || ANNULET_BIN=$(realpath "$ANNULET_BIN")
cd "$root/tests/redis"

prepare() {
    # This comes first because it empties target/python if the environment is outdated.
    "${run[@]}" true
    export PYTHONPATH=$packages
    cmp -s requirements.txt "$packages/installed" && return
    rm -rf "$packages"
    "${run[@]}" pip install --quiet --disable-pip-version-check --target "$packages" \
        --requirement requirements.txt
    cp requirements.txt "$packages/installed"
}

case "${1:-}" in
test)
    prepare
    exec "${run[@]}" pytest "${@:2}"
    ;;
lint)
    prepare
    MYPYPATH=../support "${run[@]}" mypy --strict .
    php=$("$root/scripts/tool.sh" php)
    for file in clients/*.php; do "$php" --syntax-check "$file"; done
    ruby=$("$root/scripts/tool.sh" ruby)
    for file in clients/*.rb; do "$ruby" -wc "$file"; done
    ;;
*)
    sed -n '2,5s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
