#!/usr/bin/env bash
# annulet-VERSION.tgz and annulet-PLATFORM-VERSION.tgz: the Node client and its native module.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

package=$root/bindings/node
module=annulet.$(node -p 'require(process.argv[1]).platform()' "$package/platform.cjs").node
[[ -n ${PREBUILT_NODE:-} ]] || optimised node "$root/scripts/node.sh" install "$profile"

mkdir "$work/main" "$work/native"
cp "$package"/{*.cjs,*.mjs,*.d.*ts,README.md} "$root/LICENSE" "$work/main/"
pack_npm main "$work/main"

cp "${PREBUILT_NODE:-$package/$module}" "$work/native/$module"
# Function names stay, for backtraces.
strip -S "$work/native/$module"
copy_licenses annulet-node "$work/native"
pack_npm native "$work/native"
