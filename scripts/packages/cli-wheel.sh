#!/usr/bin/env bash
# annulet_cli-VERSION-py3-none-PLATFORM.whl: the binary, for pip.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

copy_cli "$work/annulet" -S
copy_licenses annulet-cli "$work"
python3 "$root/scripts/packages/cli_wheel.py" "$version" "$work" "$dist"
