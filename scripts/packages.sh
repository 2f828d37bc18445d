#!/usr/bin/env bash
# Builds every package of this platform and lists their checksums.
# scripts/packages/ has one script per package; common.sh there describes the settings.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/packages/common.sh"

packages=(tarball cli-wheel cli-npm python npm swift)
# Both take files and tools from Debian or Ubuntu.
[[ ! -e /etc/debian_version ]] || packages+=(deb image)

rm -f "$dist"/annulet[-_]* "$dist/SHA256SUMS"
for package in "${packages[@]}" checksums; do
    echo "packages.sh: $package"
    "$root/scripts/packages/$package.sh"
done
(cd "$dist" && du -h -- *)
