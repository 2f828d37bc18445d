#!/usr/bin/env bash
# Removes the packages that are the same on every platform, so that a release has one copy of each.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

rm "$dist/annulet-$version".{tar.gz,tgz} "$dist/annulet-swift-$version.tar.gz"
