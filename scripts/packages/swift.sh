#!/usr/bin/env bash
# annulet-swift-VERSION.tar.gz and annulet-swift-library-VERSION-SYSTEM.tar.gz: the Swift client
# and its native library.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

package=$root/bindings/swift
name=annulet-swift-$version
library=annulet-swift-library-$version-$system

optimised swift "$root/scripts/swift.sh" install "$profile" "$work/$library"
copy_licenses annulet-swift "$work/$library"
pack_tarball "$library"

mkdir "$work/$name"
cp -R "$package"/{Sources,README.md} "$root/LICENSE" "$work/$name/"
# The tests need the clusters of `annulet-fixture`.
sed '/\.testTarget(/d' "$package/Package.swift" >"$work/$name/Package.swift"
if [[ -d $package/annuletFFI.xcframework ]]; then
    cp -R "$package/annuletFFI.xcframework" "$work/$library/LICENSE-THIRD-PARTY" "$work/$name/"
fi
pack_tarball "$name"
