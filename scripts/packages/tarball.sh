#!/usr/bin/env bash
# annulet-VERSION-SYSTEM.tar.gz: the binary, the documentation and the deployment files.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

name=annulet-$version-$system
# Includes everything that the operator's guide and the client READMEs link to.
documents=(
    CHANGELOG.md README.md RELEASING.md docs deploy
    bindings/{node,python,swift}/README.md client-core/README.md tests/benchmarks/README.md
    CONTRIBUTING.md tests/{,compat/,redis/}README.md bindings/python/adapter_tests/README.md
    examples/node/{,fastify-}sessions.mjs examples/python/{,fastapi_}sessions.py
    examples/swift/sessions/Sources
)

copy_cli "$work/$name/annulet"
copy_licenses annulet-cli "$work/$name"
tar -C "$root" -cf - --exclude '.*_cache' \
    "${documents[@]}" | tar -C "$work/$name" -xf -
pack_tarball "$name"
