# shellcheck shell=bash
# shellcheck disable=SC2034 # The scripts that source this file use its variables.
# Settings and helpers of the package scripts.
#
#   ANNULET_DIST      the output directory (dist/)
#   PACKAGE_PROFILE   the Cargo profile (dist)
#   PGO               `no` skips that profile's profile-guided optimisation, and `yes` requires it
#   PREBUILT_CLI      an `annulet` binary to package instead of building one
#   PREBUILT_NODE     the same for the Node native module

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
mkdir -p "${ANNULET_DIST:-$root/dist}"
dist=$(cd "${ANNULET_DIST:-$root/dist}" && pwd)
profile=${PACKAGE_PROFILE:-dist}
target=${CARGO_TARGET_DIR:-$root/target}
built=$target/$([[ $profile == dev ]] && echo debug || echo "$profile")
version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
os=$(uname -s | tr '[:upper:]' '[:lower:]')
system=$os-$(uname -m)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM
umask 022

# Runs the command that builds a program or library. The `dist` profile is profile-guided.
optimised() { # cli|python|node|swift command...
    if [[ $profile == dist ]]; then "$root/scripts/pgo.sh" "$@"; else "${@:2}"; fi
}

# Copies the `annulet` binary, and strips it if options for `strip` are given.
copy_cli() { # destination [strip-option...]
    local destination=$1
    shift
    [[ -n ${PREBUILT_CLI:-} ]] || optimised cli "$root/scripts/packages/build-cli.sh"
    if [[ $os == linux && $(readelf --dynamic "${PREBUILT_CLI:-$built/annulet}") == *librocksdb* ]]; then
        echo "cannot package a binary with a shared RocksDB: build it with make cli NATIVE=full" >&2
        exit 1
    fi
    mkdir -p "$(dirname "$destination")"
    install -m 755 "${PREBUILT_CLI:-$built/annulet}" "$destination"
    [[ $# -eq 0 ]] || strip "$@" "$destination"
}

# Writes LICENSE, and LICENSE-THIRD-PARTY for the libraries that a crate links.
copy_licenses() { # crate directory [target]
    mkdir -p "$2"
    install -m 644 "$root/LICENSE" "$2/"
    {
        [[ $1 != annulet-cli || $os != linux ]] || printf '%s\n' \
            "The binary includes GCC's C++ library (GPL-3.0 with the GCC Runtime Library Exception)." ""
        "$root/scripts/licenses.py" "$1" "${@:3}"
        if [[ $1 == annulet-cli ]]; then
            printf '\n%s\nuPlot, in the dashboard:\n\n' "$(printf '=%.0s' {1..80})"
            cat "$root/cli/src/ui/assets/vendor/uPlot.LICENSE"
        fi
    } >"$2/LICENSE-THIRD-PARTY"
}

# Packs a directory of $work as NAME.tar.gz, owned by root instead of the user who built it.
pack_tarball() { # name
    local owner=(--owner=0 --group=0)
    # Older versions of bsdtar, the tar of macOS, lack those options.
    [[ $(tar --version) != bsdtar* ]] || owner=(--uid 0 --gid 0)
    COPYFILE_DISABLE=1 tar -C "$work" "${owner[@]}" --numeric-owner -czf "$dist/$1.tar.gz" "$1"
}

# Writes the manifest of an npm package into its directory, and packs it.
pack_npm() { # main|native|cli directory [platform]
    node "$root/scripts/packages/npm-manifest.mjs" "$1" "${@:3}" >"$2/package.json"
    (cd "$2" && npm pack --loglevel=error --pack-destination "$dist" >/dev/null)
}
