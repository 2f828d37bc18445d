#!/usr/bin/env bash
# The wheel and the npm native package of each given Rust target, such as x86_64-pc-windows-gnu.
# They are cross-compiled, and therefore not profile-guided.
set -euo pipefail
# shellcheck source=scripts/packages/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/common.sh"

python=("$root/scripts/python.sh" run)
# The system's `strip` knows only its own platform. rustc comes with a tool for all.
sysroot=$(rustc --print sysroot)
objcopy=(env "LD_LIBRARY_PATH=$sysroot/lib"
    "$sysroot/lib/rustlib/$(rustc --print host-tuple)/bin/rust-objcopy")
for triple; do
    processor=${triple%%-*}
    cpu=$([[ $processor == x86_64 ]] && echo x64 || echo arm64)
    files=(lib_annulet.so _annulet.abi3.so libannulet_node.so)
    case $triple in
    *-linux-musl) tag=musllinux_1_2_$processor platform=linux-$cpu-musl ;;
    *-linux-gnu) tag=manylinux_2_34_$processor platform=linux-$cpu-gnu ;;
    x86_64-pc-windows-gnu)
        tag=win_amd64 platform=win32-x64 files=(_annulet.dll _annulet.pyd annulet_node.dll)
        ;;
    *)
        echo "cross.sh: there are no packages for $triple" >&2
        exit 2
        ;;
    esac
    "$root/scripts/cross.sh" build "$profile" "$triple"
    libraries=$target/cross/$triple/${built##*/}

    mkdir "$work/$platform"
    # As in the other packages, only the Node module keeps its function names.
    "${objcopy[@]}" --strip-debug "$libraries/${files[2]}" \
        "$work/$platform/annulet.$platform.node"
    copy_licenses annulet-node "$work/$platform" "$triple"
    pack_npm native "$work/$platform" "$platform"

    # maturin would compile the client a second time, so it only writes the metadata.
    tree=$work/$tag
    mkdir "$tree"
    cp -R "$root"/bindings/python/python/* "$tree/"
    find "$tree" \( -name __pycache__ -o -name '*.so' \) -prune -exec rm -r {} +
    "${objcopy[@]}" --strip-all "$libraries/${files[0]}" "$tree/annulet/${files[1]}"
    (cd "$root/bindings/python" &&
        "${python[@]}" maturin pep517 write-dist-info --metadata-directory "$tree" >/dev/null)
    info=$(echo "$tree"/*.dist-info)
    copy_licenses annulet-python "$info/licenses" "$triple"
    sed -i "s/^Tag: .*/Tag: cp310-abi3-$tag/" "$info/WHEEL"
    python3 "$root/scripts/packages/pack_wheel.py" "$tree" "$dist"
done
