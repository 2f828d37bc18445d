#!/usr/bin/env bash
# Runs the stages of one tier, and then adds up the summaries of nextest, pytest and Node.
#
#   scripts/totals.sh TIER COMMAND...
#
# The command's exit code passes through. Its output is also kept in target/test-TIER.log.
set -uo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit
tier=$1
shift
log=target/test-$tier.log
mkdir -p target

"$@" 2>&1 | tee "$log"
code=${PIPESTATUS[0]}

echo
grep -a -e '^stale pin' -e '^== .*: FAILED after' "$log"
sed $'s/\e\\[[0-9;]*m//g' "$log" | awk -v seconds="$SECONDS" '
    /^ *Summary \[/ || /^=+ .* in [0-9.]+s.* =+$/ {
        for (at = 2; at <= NF; at++) {
            if ($at ~ /^passed/) passed += $(at - 1)
            if ($at ~ /^(failed|error|timed)/) failed += $(at - 1)
        }
    }
    $1 == "ℹ" && $2 == "pass" { passed += $3 }
    $1 == "ℹ" && ($2 == "fail" || $2 == "cancelled") { failed += $3 }
    END { printf "%d tests passed, %d failed, in %d min %d s.\n", passed, failed, seconds / 60, seconds % 60 }
'
((code == 0)) || echo "A stage FAILED: see $log."
case $tier in
first) echo "That was the first tier. Run the rest with: make test-rest" ;;
rest | short) echo "Run the long tier with: make test-long" ;;
esac
exit "$code"
