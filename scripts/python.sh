#!/usr/bin/env bash
# The Python package, with its tools in an environment of its own below target/.
#
#   scripts/python.sh install PROFILE  build the wheel and install it there
#   scripts/python.sh copy PROFILE     install the package with the module that cargo has built
#   scripts/python.sh run CMD...       run a command of that environment
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
package=$root/bindings/python
home=$root/target/python
tools=$package/requirements-dev.txt

prepare() {
    local wanted
    # An environment works only where it was made.
    wanted=$(cat "$tools" <(python3 --version) <(echo "$home"))
    [[ $(cat "$home/tools" 2>/dev/null) == "$wanted" ]] && return
    rm -rf "$home"
    mkdir -p "$home"
    python3 -m venv "$home/venv"
    "$home/venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$tools"
    printf '%s\n' "$wanted" >"$home/tools"
}

# Removes the installed package, and sets `site` to the directory that held it.
remove() {
    site=$(python -c 'import sysconfig; print(sysconfig.get_path("platlib"))')
    rm -rf "$site"/{annulet,pytest_annulet} "$site"/annulet-*.dist-info
}

# Writes the metadata that the wheel would install, through which pytest finds the plugin.
register() {
    local version info
    version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
    info=$site/annulet-$version.dist-info
    mkdir "$info"
    printf 'Metadata-Version: 2.1\nName: annulet\nVersion: %s\n' "$version" >"$info/METADATA"
    printf '[pytest11]\npytest_annulet = pytest_annulet\n' >"$info/entry_points.txt"
    (cd "$site" && find annulet pytest_annulet "${info##*/}" -type f) | sed 's/$/,,/' >"$info/RECORD"
}

prepare
export PATH=$home/venv/bin:$PATH
case "${1:-}" in
install)
    rm -rf "$home/wheels"
    (cd "$package" && maturin build --locked --profile "$2" --out "$home/wheels")
    remove
    pip install --quiet --disable-pip-version-check --force-reinstall --no-deps "$home"/wheels/*.whl
    ;;
copy)
    remove
    cp -R "$package"/python/{annulet,pytest_annulet} "$site/"
    register
    library=${CARGO_TARGET_DIR:-$root/target}/$2/lib_annulet
    [[ $(uname -s) == Darwin ]] && library+=.dylib || library+=.so
    cp "$library" "$site/annulet/_annulet.abi3.so"
    ;;
run)
    shift
    exec "$@"
    ;;
*)
    sed -n '2,6s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
