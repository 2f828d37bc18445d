#!/usr/bin/env bash
# Builds what users install into dist/, installs each into an empty environment, and uses it there
# against a cluster that the packed program starts. What the READMEs say of installations, it does.
#
#   scripts/packages.sh            for this platform
#
# dist/ then holds the Python wheel, the npm tarballs (the package, and the one of this platform
# that it finds its native module in), the Swift package and its native library for this platform,
# and the program with its licence and all that the READMEs of the packages link to, as tarballs.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root"
dist=$root/dist
version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
system=$(uname -s | tr '[:upper:]' '[:lower:]')-$(uname -m)
# Packed with the program, with what these documents link to themselves.
linked=(docs examples/node/sessions.mjs examples/python/sessions.py examples/swift/sessions/Sources)
work=$(mktemp -d)
cluster=""
trap 'end_cluster; rm -rf "$work"' EXIT
trap 'exit 130' INT TERM

main() {
    check_swift
    rm -rf "$dist"
    mkdir -p "$dist"
    pack_program
    check_needs
    check_licenses "$work/program/LICENSE-THIRD-PARTY" librocksdb-sys rustls tikv-jemalloc-sys
    check_links
    pack_python
    pack_node
    pack_swift
    start_cluster
    try_python
    try_node
    try_swift
    try_sources
    echo "packages.sh: each was installed and used; dist/ holds:"
    (cd "$dist" && du -h -- *)
}

# Whoever lacks what the Swift package needs is told so before anything is built.
check_swift() {
    if [[ ! -d $root/bindings/swift/annuletFFI.xcframework && $system == darwin-* ]]; then
        echo "packages.sh: no Swift package: scripts/swift-xcframework.sh makes its library" >&2
        exit 1
    fi
    "$root/scripts/swift-env.sh" prepare
}

# Systems have C++ libraries of many versions, so the program brings its own. `libgcc_s` stays
# shared: every system has one that will do, and a static one may ask for a newer glibc.
build_program() {
    local own=$root/target/c++ flags=(--)
    if [[ $system == linux-* ]]; then
        mkdir -p "$own"
        # The linker looks here first, and finds no shared one.
        ln -sf "$(c++ -print-file-name=libstdc++.a)" "$own/"
        # It calls this function if it was built where glibc has it, which is from 2.36 on.
        cc -O2 -fPIC -c -x c -o "$own/arc4random.o" - <<'C'
#include <stdlib.h>
#include <unistd.h>

unsigned arc4random(void) {
    unsigned number;
    if (getentropy(&number, sizeof number) != 0) abort();
    return number;
}
C
        flags+=(-L "native=$own" -C "link-arg=$own/arc4random.o")
    fi
    cargo rustc --release --locked -p annulet-cli --bin annulet "${flags[@]}"
}

pack_program() {
    build_program
    local name=annulet-$version-$system
    mkdir -p "$work/$name"
    cp "${CARGO_TARGET_DIR:-$root/target}/release/annulet" "$root/LICENSE" "$root/CHANGELOG.md" \
        "$work/$name/"
    {
        [[ $system != linux-* ]] || printf '%s\n' \
            "GCC's C++ library is in it, too (GPL-3.0 with the GCC Runtime Library Exception)." ""
        "$root/scripts/licenses.py" annulet-cli
    } >"$work/$name/LICENSE-THIRD-PARTY"
    tar -C "$root" -cf - "${linked[@]}" | tar -C "$work/$name" -xf -
    tar -C "$work" -czf "$dist/$name.tar.gz" "$name"
    rm -rf "${work:?}/$name"
    mkdir "$work/program"
    tar -C "$work/program" --strip-components 1 -xzf "$dist/$name.tar.gz"
}

pack_python() {
    "$root/scripts/licenses.py" annulet-python >"$work/licenses"
    # All wheels take it from there, also those that are built later: never half of it.
    mv "$work/licenses" "$root/bindings/python/LICENSE-THIRD-PARTY"
    (cd "$root/bindings/python" &&
        "$root/scripts/python.sh" run maturin build --release --locked --out "$dist")
}

pack_node() {
    "$root/scripts/node.sh" install release
    local name platform
    name=$(cd "$root/bindings/node" && echo annulet.*.node)
    platform=${name#annulet.}
    platform=${platform%.node}
    # The main package has no native module: users install the one of the platform beside it.
    mkdir -p "$work/npm/main" "$work/npm/platform"
    (cd "$root/bindings/node" && cp -- *.cjs *.mjs *.d.*ts README.md package.json "$work/npm/main/")
    cp "$root/LICENSE" "$work/npm/main/"
    cp "$root/bindings/node/$name" "$work/npm/platform/"
    # Names of functions stay, for what a fault prints.
    strip -S "$work/npm/platform/$name"
    cp "$root/LICENSE" "$work/npm/platform/"
    "$root/scripts/licenses.py" annulet-node >"$work/npm/platform/LICENSE-THIRD-PARTY"
    node - "$work/npm" "$platform" "$name" <<'JS'
const { readFileSync, writeFileSync } = require('node:fs')
const [folder, platform, file] = process.argv.slice(2)
const main = JSON.parse(readFileSync(`${folder}/main/package.json`))
const [os, cpu, libc] = platform.split('-')
const native = {
  name: `annulet-${platform}`,
  version: main.version,
  description: `The native module of annulet for ${platform}`,
  license: main.license,
  engines: main.engines,
  main: file,
  files: [file, 'LICENSE-THIRD-PARTY'],
  // npm refuses it elsewhere.
  os: [os],
  cpu: [cpu],
  ...(libc && { libc: [libc === 'gnu' ? 'glibc' : libc] }),
}
delete main.devDependencies
// It depends on no package of a platform: as long as the registry does not have all of ours, npm
// would look for them by name there, and install what anybody has put under it. Yarn and pnpm let a
// package find only what it names: this names it to them, and npm does not look at it.
main.peerDependenciesMeta[native.name] = { optional: true }
const write = (name, json) => writeFileSync(`${folder}/${name}/package.json`, JSON.stringify(json, null, 2))
write('main', main)
write('platform', native)
JS
    local folder
    for folder in main platform; do
        (cd "$work/npm/$folder" &&
            npm pack --loglevel=error --pack-destination "$dist" >/dev/null)
    done
}

pack_swift() {
    local name=annulet-swift-$version library=annulet-swift-library-$version-$system
    (follow bindings/swift install-swift-lib)
    mv "$work/local" "$work/$library"
    mkdir -p "$work/$name"
    (cd "$root/bindings/swift" && cp -r Sources README.md "$work/$name/")
    # Without its tests, which need the clusters of `annulet-scene`.
    sed '/\.testTarget(/d' "$root/bindings/swift/Package.swift" >"$work/$name/Package.swift"
    # Where it was made, users on Apple's systems get it too.
    [[ ! -d $root/bindings/swift/annuletFFI.xcframework ]] ||
        cp -r "$root/bindings/swift/annuletFFI.xcframework" "$work/$name/"
    cp "$root/LICENSE" "$work/$name/"
    cp "$root/LICENSE" "$work/$library/"
    "$root/scripts/licenses.py" annulet-swift |
        tee "$work/$name/LICENSE-THIRD-PARTY" >"$work/$library/LICENSE-THIRD-PARTY"
    tar -C "$work" -czf "$dist/$name.tar.gz" "$name"
    tar -C "$work" -czf "$dist/$library.tar.gz" "$library"
    rm -rf "${work:?}/$name" "${work:?}/$library"
}

# Of a system, the program needs glibc and what comes with that.
check_needs() {
    [[ $system == linux-* ]] || return 0
    local needs
    needs=$(readelf --wide --dynamic --dyn-syms "$work/program/annulet")
    if grep -E 'NEEDED.*libstdc\+\+|arc4random@' <<<"$needs" >&2; then
        echo "packages.sh: the program needs the above, which older systems do not have" >&2
        exit 1
    fi
}

# Who links a library passes its licence on.
check_licenses() { # file crate...
    local file=$1 crate
    shift
    for crate in "$@"; do
        grep -q "^$crate [0-9]" "$file" || {
            echo "packages.sh: $file does not name $crate" >&2
            exit 1
        }
    done
}

# What the packages' READMEs link to in the sources is at the same place beside the program.
check_links() {
    local path
    {
        grep -oh '](\.\./\.\./[^)#]*' "$root"/bindings/*/README.md | sed 's|^](../../||'
        for path in docs docs/operations; do
            grep -oh ']([^)#:][^)#:]*[)#]' "$work/program/$path"/*.md | sed "s|^](|$path/|; s|.\$||"
        done
    } | sort -u | while read -r path; do
        [[ -e $work/program/$path ]] || {
            echo "packages.sh: $path is linked to and not packed" >&2
            exit 1
        }
    done
}

start_cluster() {
    # Looked at before the program may have opened it.
    : >"$work/dev.out"
    "$work/program/annulet" dev --dir "$work/cluster" --port 0 >"$work/dev.out" 2>"$work/dev.log" &
    cluster=$!
    local turn
    for ((turn = 0; turn < 150; turn++)); do
        ANNULET_PROFILE=$(sed -n 's/^ready profile=//p' "$work/dev.out")
        [[ -z $ANNULET_PROFILE ]] || break
        sleep 0.2
    done
    export ANNULET_PROFILE
    [[ -n $ANNULET_PROFILE ]] || {
        echo "packages.sh: the packed program starts no cluster in half a minute:" >&2
        cat "$work/dev.log" >&2
        exit 1
    }
}

# What was tried last wrote this.
check_written() { # value
    local found
    found=$("$work/program/annulet" get packed)
    [[ $found == "$1" ]] || {
        echo "packages.sh: the cluster has $found where $1 was to be written" >&2
        exit 1
    }
}

end_cluster() {
    [[ -z $cluster ]] || { kill -INT "$cluster" && wait "$cluster"; } 2>/dev/null || true
}

# The first part of code in a README that has these words.
shown() { # folder words
    awk -v words="$2" '
        /^```/ { inside = !inside; if (!inside && index(part, words)) exit; part = ""; next }
        inside { part = part $0 "\n" }
        END {
            if (part == "") {
                print "packages.sh: " FILENAME " shows nothing with: " words >"/dev/stderr"
                exit 1
            }
            printf "%s", part
        }
    ' "$root/$1/README.md"
}

# Does what such a part says, with folders of ours in place of the reader's. It does not build the
# program: that was done above, and to link it once more takes minutes.
follow() { # folder words
    local commands
    # shellcheck disable=SC2016 # They are expanded when the commands run.
    commands=$(shown "$1" "$2" | sed '/^cargo build --release -p annulet-cli /d
        s|ANNULET|"$root"|g; s|YOUR_PROJECT|"$work/project"|g; s|\$HOME/\.local|"$work/local"|g')
    printf 'packages.sh: %s/README.md says:\n%s\n' "$1" "$commands"
    eval "$commands"
}

# Nothing of this checkout is in reach of what is tried.
try_python() {
    # One for every Python from 3.10 on.
    local wheels=("$dist"/*.whl) number python others=""
    [[ ${#wheels[@]} == 1 && ${wheels[0]} == *-cp310-abi3-*.whl ]] || {
        echo "packages.sh: expected one wheel for cp310-abi3, not ${wheels[*]##*/}" >&2
        exit 1
    }
    use_wheel "${wheels[0]}" python3
    while read -r number python <&3; do
        use_wheel "${wheels[0]}" "$python"
        others+=" $number"
    done 3< <(other_pythons)
    echo "packages.sh: the wheel was used by $(python3 --version)," \
        "and by others here:${others:- none}"
}

# The other versions of Python that the wheel is for, on PATH or kept by pyenv: number and program.
other_pythons() {
    local folders=$PATH folder python number seen
    ! command -v pyenv >/dev/null || folders+=$(printf ':%s' "$(pyenv root)"/versions/*/bin)
    seen=" $(python_number python3) "
    while read -r -d : folder; do
        for python in "$folder"/python3.[1-9][0-9]; do
            # A name may stand for nothing, as pyenv's do where a version is not chosen.
            number=$(python_number "$python" 2>/dev/null) || continue
            [[ $seen != *" $number "* ]] || continue
            seen+="$number "
            echo "$number $python"
        done
    done <<<"$folders:"
}

# Fails where there is no such program or it makes no environments, and of Pythons that take other
# wheels: PyPy, and those without the interpreter's lock.
python_number() { # program
    "$1" - <<'PY'
import ensurepip, sys, sysconfig, venv

if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
    sys.exit(1)
print("%d.%d" % sys.version_info[:2])
PY
}

# In an empty environment.
use_wheel() { # wheel python
    local home
    home=$(mktemp -d "$work/venv.XXXXXX")
    "$2" -m venv "$home"
    "$home/bin/pip" install --quiet --disable-pip-version-check --no-index "$1"
    check_licenses "$home"/lib/python3*/site-packages/annulet-*/licenses/LICENSE-THIRD-PARTY \
        pyo3 rustls
    "$work/program/annulet" put packed program >/dev/null
    (cd "$work" && "$home/bin/python" -I - "$version" <<'PY')
import asyncio, sys
from importlib.metadata import version
import annulet, annulet.sync

assert version("annulet") == sys.argv[1], version("annulet")

async def main():
    async with annulet.connect() as client:
        bucket = client.bucket("default")
        assert (await bucket.get("packed")).value == b"program"
        await bucket.put("packed", b"wheel", ttl=60)
        assert [key async for key in bucket.scan()] == [b"packed"]

asyncio.run(main())
with annulet.sync.connect() as client:
    assert client.bucket("default").get("packed").value == b"wheel"
PY
}

try_node() {
    mkdir "$work/app"
    (cd "$work/app" && echo '{ "private": true }' >package.json &&
        npm install --offline --no-audit --no-fund --loglevel=error "$dist"/annulet-[0-9]*.tgz \
            "$dist"/annulet-*-*[a-z0-9]-"$version".tgz >/dev/null)
    check_licenses "$work"/app/node_modules/annulet-*/LICENSE-THIRD-PARTY napi rustls
    (cd "$work/app" && node --input-type=module - <<'JS'
import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import { connect } from 'annulet'
import { RateLimitStore } from 'annulet/express-rate-limit'
import { sessionStore } from 'annulet/express-session'
import { KeyvStore } from 'annulet/keyv'

const require = createRequire(import.meta.url)
assert.equal(require('annulet').connect, connect)
assert.equal(require('annulet/express-rate-limit').RateLimitStore, RateLimitStore)
assert.equal(require('annulet/express-session').sessionStore, sessionStore)
assert.equal(require('annulet/keyv').KeyvStore, KeyvStore)
// npm would look for these in the registry, which has none of ours.
const { dependencies, optionalDependencies, ...peers } = require('annulet/package.json')
assert.deepEqual({ ...dependencies, ...optionalDependencies }, {})
assert.deepEqual(Object.keys(peers.peerDependencies), ['@types/node'])
// Yarn and pnpm let it find its native module by this.
const named = Object.keys(peers.peerDependenciesMeta).filter((name) => name.startsWith('annulet-'))
assert.equal(named.length, 1)
require.resolve(named[0])
const client = await connect()
const bucket = client.bucket('default')
assert.equal((await bucket.get('packed')).value.toString(), 'wheel')
await bucket.put('packed', Buffer.from('tarball'))
await client.close()
JS
    )
    check_written tarball
}

try_swift() {
    local app=$work/swift-app
    (cd "$work" && follow bindings/swift "tar -xzf")
    check_licenses "$work/annulet-library/LICENSE-THIRD-PARTY" rustls uniffi
    mkdir -p "$app/Sources/app"
    shown bindings/swift swift-tools-version >"$app/Package.swift"
    cat >"$app/Sources/app/main.swift" <<'SWIFT'
import Annulet
import Foundation

let client = try await Annulet.connect()
let bucket = client.bucket("default")
let entry = try await bucket.get("packed")
precondition(entry?.value == Data("tarball".utf8))
try await bucket.put("packed", Data("swift".utf8), ttl: .seconds(60))
for try await key in bucket.scan() { precondition(key == Data("packed".utf8)) }
await client.shutdown()
SWIFT
    (
        export SWIFT_ENV_BIND=$work
        "$root/scripts/swift-env.sh" run "$app" sh -c "$(shown bindings/swift "swift run")"
        # It can be worked with by itself, too: nothing is missing that its manifest names.
        "$root/scripts/swift-env.sh" run "$work/annulet-swift" swift package describe >/dev/null
    )
    check_written swift
}

# Installs from the sources into a project. Nearly all was built for dist/; what asks for the
# environment of Python is built once more, for another one.
try_sources() {
    mkdir "$work/project"
    echo '{ "private": true }' >"$work/project/package.json"
    cargo init --quiet --vcs none --name app "$work/project"
    (
        # Should there be no environment, nothing is installed elsewhere.
        export PIP_REQUIRE_VIRTUALENV=1
        follow bindings/python "pip install"
        python -c 'import annulet.sync; annulet.sync.connect().close()'
    )
    (
        export npm_config_audit=false npm_config_fund=false
        follow bindings/node "npm install"
        node --input-type=module --eval \
            "import { connect } from 'annulet'; await (await connect()).close()"
    )
    (
        follow client-core "cargo add"
        grep -q '^annulet = ' Cargo.toml
    )
}

main
