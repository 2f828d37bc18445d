#!/usr/bin/env bash
# The Node package, with its tools in node_modules.
#
#   scripts/node.sh install PROFILE  build the native module and put it where the package finds it
#   scripts/node.sh copy PROFILE     the same with the module that cargo has already built
#   scripts/node.sh run CMD...       run a command in the package's folder
#   scripts/node.sh adapters CMD...  install the adapters' frameworks, and run a command beside them
#   scripts/node.sh prepare DIR      install the locked npm packages of another directory
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
package=$root/bindings/node

prepare() { # folder
    local wanted
    wanted=$(cat "$1/package-lock.json" <(node --version))
    [[ $(cat "$1/node_modules/.tools" 2>/dev/null) == "$wanted" ]] && return
    (cd "$1" && npm ci --no-audit --no-fund --loglevel=error >&2)
    printf '%s\n' "$wanted" >"$1/node_modules/.tools"
}

# The native module needs no npm packages, so an install from git fetches none.
[[ ${1:-} == install || ${1:-} == prepare ]] || prepare "$package"
export PATH=$package/node_modules/.bin:$PATH
case "${1:-}" in
install | copy)
    [[ $1 == copy ]] || (cd "$root" && cargo build --locked --profile "$2" -p annulet-node)
    folder=${CARGO_TARGET_DIR:-$root/target}/$([[ $2 == dev ]] && echo debug || echo "$2")
    case "$(uname -s)" in
    Darwin) library=$folder/libannulet_node.dylib ;;
    *) library=$folder/libannulet_node.so ;;
    esac
    name=$(node -p 'require("'"$package"'/platform.cjs").platform()')
    rm -f "$package"/annulet.*.node
    # Not over a file that a process may have loaded.
    cp "$library" "$package/annulet.$name.node"
    ;;
prepare)
    prepare "$2"
    ;;
run)
    shift
    cd "$package"
    exec "$@"
    ;;
adapters)
    shift
    cd "$package/test/adapters"
    prepare "$PWD"
    # A link, as `npm install` makes from the sources. In the lock file it would need a version.
    ln -sfn ../../.. node_modules/annulet
    PATH=$PWD/node_modules/.bin:$PATH exec "$@"
    ;;
*)
    sed -n '2,8s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
