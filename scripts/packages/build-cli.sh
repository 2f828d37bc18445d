#!/usr/bin/env bash
# Builds the `annulet` binary of the packages. On Linux it needs only glibc 2.34 and libgcc_s.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

cd "$root"
build=(cargo rustc --profile "$profile" --locked -p annulet-cli --bin annulet)
if [[ $os != linux ]]; then
    "${build[@]}"
    exit
fi

# Distributions differ in their libstdc++, so it is linked statically: the linker searches this
# directory first. libgcc_s stays shared, because the static one can require a newer glibc.
libraries=$target/c++
mkdir -p "$libraries"
ln -sf "$(c++ -print-file-name=libstdc++.a)" "$libraries/"
# Debian 12's libstdc++ calls this function, which glibc has only since 2.36.
cc -O2 -fPIC -c -x c -o "$libraries/arc4random.o" - <<'C'
#include <stdlib.h>
#include <unistd.h>

unsigned arc4random(void) {
    unsigned number;
    if (getentropy(&number, sizeof number) != 0) abort();
    return number;
}
C
"${build[@]}" -- -L "native=$libraries" -C "link-arg=$libraries/arc4random.o"

readelf --wide --dynamic --dyn-syms "$built/annulet" >"$work/imports"
if grep -E 'NEEDED.*libstdc\+\+|@GLIBC_2\.(3[5-9]|[4-9][0-9])' "$work/imports" >&2; then
    echo "build-cli.sh: the binary needs the above, which older systems do not have" >&2
    exit 1
fi
