#!/usr/bin/env bash
# Runs the long tests of the Python adapters; see bindings/python/adapter_tests/README.md.
#
#   ANNULET_BIN=PATH [FRAMEWORKS=oldest|newest] scripts/python-adapters.sh [PYTEST_ARGUMENT...]
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
tests=$root/bindings/python/adapter_tests

# Makes an environment in $home with the frameworks in $pins, and unpacks their own tests.
prepare() {
    local wanted archive pip=("$home/venv/bin/pip" --quiet --disable-pip-version-check)
    wanted=$(cat "$tests"/requirements*.txt <("$python" --version) <(echo "$python"))
    [[ $(cat "$home/installed" 2>/dev/null) == "$wanted" ]] && return
    rm -rf "$home"
    "$python" -m venv "$home/venv"
    "${pip[@]}" install --no-compile --requirement "$pins" --requirement "$tests/requirements.txt"
    # Old source packages of limits lack files that their tests need.
    "${pip[@]}" download --no-deps --no-binary cachelib,django,limits --dest "$home/sources" \
        --requirement <(grep -E '^(cachelib|django)=' "$pins") \
        --requirement <(grep '^limits=' "$tests/requirements-newest.txt")
    for archive in "$home"/sources/*.tar.gz; do
        tar -C "$home/sources" -xzf "$archive" "$(basename "$archive" .tar.gz)/tests"
    done
    # The package's module uses Python's stable ABI, so every environment can share it.
    ln -s "$package" "$home"/venv/lib/python*/site-packages/
    printf '%s\n' "$wanted" >"$home/installed"
}

package=$("$root/scripts/python.sh" run python -c 'import annulet; print(*annulet.__path__)')
export PYTHONPATH=$tests:$root/tests/support:$root/bindings/python/tests PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
status=0
for versions in ${FRAMEWORKS:-oldest newest}; do
    case $versions in
    oldest) python=python3 selection=("$tests" --ignore="$tests"/test_{deployments,newest_python}.py) ;;
    # Django 6 needs a newer Python than the other tests do.
    newest) python=$("$root/scripts/tool.sh" python3.13) selection=("$tests") ;;
    *)
        echo "python-adapters.sh: FRAMEWORKS must be oldest or newest, not $versions" >&2
        exit 2
        ;;
    esac
    home=$root/target/python/adapters-$versions pins=$tests/requirements-$versions.txt
    prepare
    echo "Testing the $versions frameworks"
    UPSTREAM_SOURCES=$home/sources "$home/venv/bin/pytest" --config-file "$tests/pytest.ini" \
        "${selection[@]}" "$@" || status=$?
done
exit "$status"
