#!/usr/bin/env bash
# Lints every shell script or JavaScript file that scripts/lint-exempt.txt does not list.
#
#   scripts/lint.sh shell        with ShellCheck
#   scripts/lint.sh javascript   with ESLint, which is installed into scripts/eslint
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Prints the files that match the patterns and are not exempt, each followed by a NUL byte.
files() {
    git ls-files -z --cached --others --exclude-standard -- "$@" |
        grep -zvxFf scripts/lint-exempt.txt
}

install_eslint() {
    local lock=scripts/eslint/package-lock.json installed=scripts/eslint/node_modules/.lock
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
    files '*.js' '*.cjs' '*.mjs' | xargs -0 scripts/eslint/node_modules/.bin/eslint \
        --config scripts/eslint/eslint.config.mjs --max-warnings 0
    ;;
*)
    sed -n '2,5s/^# \{0,1\}//p' "$0" >&2
    exit 2
    ;;
esac
