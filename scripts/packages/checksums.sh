#!/usr/bin/env bash
# SHA256SUMS: the checksum of every package in the output directory.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

cd "$dist"
if command -v sha256sum >/dev/null; then
    sha256sum annulet[-_]* >SHA256SUMS
else
    shasum -a 256 annulet[-_]* >SHA256SUMS
fi
