#!/usr/bin/env bash
# Removes the packages that are the same on every platform, so that a release has one copy of each.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

# Cargo's 1.0.0-rc.1 is Python's 1.0.0rc1.
sdist=annulet-$(sed -E 's/-([a-z]+)\.?/\1/' <<<"$version").tar.gz
rm "$dist/$sdist" "$dist/annulet-$version.tgz" "$dist/annulet-swift-$version.tar.gz"
