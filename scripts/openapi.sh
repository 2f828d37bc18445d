#!/usr/bin/env bash
# Checks the gateway against the OpenAPI document that it serves, with schemathesis.
# It starts a temporary cluster and a gateway on loopback, and contacts nothing else.
#
#   ANNULET_BIN=target/quick/annulet scripts/openapi.sh    FIRST_SEED=n repeats a run
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
annulet=$(realpath "${ANNULET_BIN:?set it to the annulet program}")
# No setting of the user's may lead to another cluster.
unset "${!ANNULET_@}"
requirement=schemathesis==4.32.5
venv=$root/target/schemathesis

if [[ $(cat "$venv/installed" 2>/dev/null) != "$requirement $venv" ]]; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check "$requirement"
    echo "$requirement $venv" >"$venv/installed"
fi

work=$(mktemp -d)
started=()
stop() {
    if ((${#started[@]})); then
        kill "${started[@]}" 2>/dev/null || true
        wait
    fi
    rm -rf "$work"
}
trap stop EXIT
cd "$work"

# start PREFIX ARGUMENT...: runs annulet until it prints a line that starts with PREFIX, and sets
# `value` to the rest of that line.
start() {
    local prefix=$1
    shift
    : >"$1.out"
    "$annulet" "$@" >"$1.out" &
    started+=($!)
    for _ in {1..600}; do
        value=$(sed -n "s/^$prefix//p" "$1.out")
        [[ -n $value ]] && return
        kill -0 $! || break
        sleep 0.1
    done
    echo "annulet $1 did not start" >&2
    return 1
}

start 'ready profile=' dev --ephemeral --port 0
profile=$value
for mode in strong siblings; do
    "$annulet" --profile "$profile" bucket create "$mode" --mode "$mode" >/dev/null
done
token=a-token-for-this-test
ANNULET_GATEWAY_TOKEN=$token start 'listening url=' \
    gateway --profile "$profile" --listen 127.0.0.1:0 --timeout 30s
url=$value

for bucket in default strong siblings; do
    BUCKET=$bucket NO_PROXY=127.0.0.1 no_proxy=127.0.0.1 "$venv/bin/schemathesis" \
        --config-file "$root/cli/tests/schemathesis.toml" run "$url/v1/openapi.json" \
        --url "$url" --header "Authorization: Bearer $token" --seed "${FIRST_SEED:-1}"
done
