#!/usr/bin/env bash
# annulet-VERSION-cp310-abi3-PLATFORM.whl and annulet-VERSION.tar.gz: the Python client.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

cd "$root/bindings/python"
copy_licenses annulet-python "$work"
# Later builds in this directory read the file too, so it must never be incomplete.
mv "$work/LICENSE-THIRD-PARTY" .
optimised python "$root/scripts/python.sh" run \
    maturin build --profile "$profile" --locked --out "$dist"
"$root/scripts/python.sh" run maturin sdist --out "$dist"
