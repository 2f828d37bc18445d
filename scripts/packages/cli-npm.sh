#!/usr/bin/env bash
# annulet-cli-PLATFORM-VERSION.tgz: the binary, for npm.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

copy_cli "$work/bin/annulet" -S
copy_licenses annulet-cli "$work"
pack_npm cli "$work"
