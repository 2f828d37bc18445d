#!/usr/bin/env bash
# Runs one stage of the build and records how long it took.
#
#   scripts/stage.sh NAME COMMAND...
#
# Every stage leaves one line in target/stages: name, seconds, ok or FAILED. `.ci/run` prints
# them as a table. The command's output and exit code pass through untouched. A stage that
# scripts/stage-times.txt lists first says what it does and how long it takes.
set -uo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
name=$1
shift

mkdir -p "$root/target"
echo "== $name: $*"
awk -F ' *[|] *' -v name="$name" -v column="$([[ ${TIER:-} == long ]] && echo 3 || echo 2)" '
    $1 == name && $column != "-" { print "== " $4 ": about " $column " min on two cores" $5 }
' "$root/scripts/stage-times.txt"
SECONDS=0
"$@"
code=$?
outcome=ok
[[ $code -eq 0 ]] || outcome=FAILED
printf '%s\t%s\t%s\n' "$name" "$SECONDS" "$outcome" >>"$root/target/stages"
# `sudo make setup` leaves a folder behind that its user can go on with.
[[ $(id -u) -ne 0 || -z ${SUDO_UID:-} ]] || chown "$SUDO_UID" "$root/target" "$root/target/stages"
echo "== $name: $outcome after $SECONDS s"
exit "$code"
