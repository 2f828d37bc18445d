#!/usr/bin/env bash
# Runs make targets in the long tier, one at a time, and skips those that passed on this tree.
#
#   [FIRST_SEED=n] scripts/long.sh TARGET...
#
# target/long/TREE has the seed, and for each target a log and a mark that it passed. TREE is a hash
# of all files that git does not ignore. A run resumes with the recorded seed; another FIRST_SEED
# starts again.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."

tree() (
    index=$(mktemp -d)
    trap 'rm -rf "$index"' EXIT
    export GIT_INDEX_FILE=$index/index
    git read-tree HEAD
    git add --all
    git write-tree
)

tested=$(tree)
record=target/long/$tested
recorded=$(cat "$record/seed" 2>/dev/null) || true
seed=${FIRST_SEED:-${recorded:-$((RANDOM << 15 | RANDOM))}}
if [[ ! $seed =~ ^[0-9]{1,18}$ ]]; then
    echo "long.sh: FIRST_SEED must be a number of at most 18 digits, not $seed" >&2
    exit 2
fi
[[ $seed == "$recorded" ]] || rm -rf "$record"
mkdir -p "$record"
echo "$seed" >"$record/seed"
echo "FIRST_SEED=$seed"

results=() code=0
for target in "$@"; do
    began=$SECONDS
    if [[ -f $record/$target.passed ]]; then
        outcome="passed earlier on this tree"
    elif "${MAKE:-make}" --keep-going --no-print-directory "$target" TIER=long FIRST_SEED="$seed" \
        PROPTEST_RNG_SEED="$seed" 2>&1 | tee "$record/$target.log"; then
        if [[ $(tree) == "$tested" ]]; then
            touch "$record/$target.passed"
            outcome=passed
        else
            outcome="passed, but is not recorded because files changed during the run"
        fi
    else
        outcome="FAILED: see $record/$target.log" code=1
    fi
    results+=("$(printf '  %-22s %5d s  %s' "$target" $((SECONDS - began)) "$outcome")")
done

printf '\nLong tier, FIRST_SEED=%s, %d s:\n' "$seed" "$SECONDS"
printf '%s\n' "${results[@]}"
((code == 0)) || echo "Run the same command again to repeat only the failed stages."
exit "$code"
