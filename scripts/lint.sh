#!/usr/bin/env bash
# Lints every shell script or JavaScript file that scripts/lint-exempt.txt does not list.
#
#   scripts/lint.sh shell        with ShellCheck
#   scripts/lint.sh javascript   with ESLint, and the dashboard with tsc, both in scripts/eslint
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
modules=scripts/eslint/node_modules
vendor=cli/src/ui/assets/vendor

# Prints the files that match the patterns and are not exempt, each followed by a NUL byte.
files() {
    git ls-files -z --cached --others --exclude-standard -- "$@" |
        grep -zvxFf scripts/lint-exempt.txt
}

install_eslint() {
    local lock=scripts/eslint/package-lock.json installed=$modules/.lock
    cmp -s "$lock" "$installed" && return
    (cd scripts/eslint && npm ci --no-audit --no-fund --loglevel=error)
    cp "$lock" "$installed"
}

case "${1:-}" in
shell)
    files '*.sh' '.ci/*' | xargs -0 shellcheck --external-sources
    ;;
javascript)
    install_eslint
    files '*.js' '*.cjs' '*.mjs' ":!$vendor" | xargs -0 "$modules/.bin/eslint" \
        --config scripts/eslint/eslint.config.mjs --max-warnings 0
    "$modules/.bin/tsc" --project scripts/eslint
    # The vendored uPlot is the unmodified release whose types were just used.
    cmp "$modules/uplot/dist/uPlot.iife.min.js" "$vendor/uPlot.iife.min.js"
    cmp "$modules/uplot/dist/uPlot.min.css" "$vendor/uPlot.min.css"
    cmp "$modules/uplot/LICENSE" "$vendor/uPlot.LICENSE"
    ;;
*)
    sed -n '2,5s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
