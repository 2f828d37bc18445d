#!/usr/bin/env bash
# Runs the long tests of the Python adapters; see bindings/python/adapter_tests/README.md.
#
#   ANNULET_BIN=PATH scripts/python-adapters.sh [PYTEST_ARGUMENT...]
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
tests=$root/bindings/python/adapter_tests
pins=$root/bindings/python/requirements-dev.txt
# Outside the main environment, so that the quick tests never see these packages.
home=$root/target/python/adapters

pip() {
    "$root/scripts/python.sh" run pip --quiet --disable-pip-version-check "$@"
}

wanted=$(cat "$pins" "$tests/requirements.txt")
if [[ $(cat "$home/installed" 2>/dev/null) != "$wanted" ]]; then
    rm -rf "$home"
    pip install --no-compile --target "$home/packages" --constraint "$pins" \
        --requirement "$tests/requirements.txt"
    pip download --no-deps --no-binary cachelib,django,limits --dest "$home/sources" \
        --constraint "$pins" cachelib django limits
    for archive in "$home"/sources/*.tar.gz; do
        tar -C "$home/sources" -xzf "$archive" "$(basename "$archive" .tar.gz)/tests"
    done
    printf '%s\n' "$wanted" >"$home/installed"
fi

export UPSTREAM_SOURCES=$home/sources PYTHONPATH=$tests:$root/compat:$home/packages
export PYTEST_DISABLE_PLUGIN_AUTOLOAD=1
exec "$root/scripts/python.sh" run pytest --config-file "$tests/pytest.ini" "$tests" "$@"
