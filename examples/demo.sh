#!/usr/bin/env bash
# Starts a three-node cluster on this machine, stores real data in it, kills one node
# and restarts it. Each result is checked, and the script fails at the first wrong one.
#
#   make demo            build, run, stop everything at the end
#   KEEP=1 make demo     leave the cluster running
#   ANNULET=FILE examples/demo.sh    use another build of the CLI
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
annulet=${ANNULET:-${CARGO_TARGET_DIR:-$root/target}/quick/annulet}
if [[ ! -x $annulet ]]; then
    echo "demo: $annulet does not exist: run \`make demo\`, or set ANNULET to the binary" >&2
    exit 1
fi

work=$(mktemp -d "${TMPDIR:-/tmp}/annulet-demo.XXXXXX")
dev=        # process id of the cluster
second=     # process id of the server that was brought back
kept=
paused=()

cleanup() {
    local code=$?
    [[ ${#paused[@]} -eq 0 ]] || kill -CONT "${paused[@]}" 2>/dev/null || true
    if [[ -n $kept ]]; then
        return
    fi
    # The servers go with the cluster; the one that was started by hand is asked by itself.
    for process in $second $dev; do
        kill -TERM "$process" 2>/dev/null || true
        wait "$process" 2>/dev/null || true
    done
    if [[ $code -ne 0 && $code -lt 128 ]]; then
        echo "demo: failed; cluster output:" >&2
        cat "$work/dev.err" "$work/server.err" >&2 2>/dev/null || true
    fi
    rm -rf "$work"
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

now_ms() {
    if [[ -n ${EPOCHREALTIME:-} ]]; then
        local micros=${EPOCHREALTIME//[!0-9]/}
        echo $((micros / 1000))
    else
        echo $((SECONDS * 1000))
    fi
}
began=$(now_ms)
step=$began

headline() {
    step=$(now_ms)
    printf '\n== %s\n' "$*"
}
took() { printf '   %s (%d ms)\n' "$*" $(($(now_ms) - step)); }
say() { printf '   %s\n' "$*"; }
show() { sed 's/^/   | /'; }
fail() {
    echo "demo: $*" >&2
    exit 1
}

# Waits until a process prints a line that begins so, and leaves it in $line.
wait_for_line() { # file-descriptor beginning
    while IFS= read -r -t 60 -u "$1" line; do
        [[ $line != "$2"* ]] || return 0
        lines+=("$line")
    done
    fail "expected a line starting with \`$2\`, but got none"
}

headline "1. Start three nodes: separate processes with their own data directories, using TLS"
mkfifo "$work/dev.out"
: >"$work/server.err"
"$annulet" dev --nodes 3 --port 0 --ephemeral >"$work/dev.out" 2>"$work/dev.err" &
dev=$!
exec 3<"$work/dev.out"
lines=()
wait_for_line 3 "ready profile="
profile=${line#ready profile=}
export ANNULET_PROFILE=$profile
folder=$(dirname "$profile")
printf '%s\n' "${lines[@]}" | show
pids=()
addresses=()
for node in "${lines[@]}"; do
    pid=${node#*pid=}
    pids+=("${pid%% *}")
    addresses+=("${node#*address=}")
done
took "all three nodes are up"

headline "2. Import a CSV file: 3,376 US airports, one key per row"
"$annulet" import "$root/examples/data/airports.csv" --key iata --prefix airport: | show
say "annulet get airport:SFO"
{
    "$annulet" get airport:SFO
    echo
} | show
took "stored and read"

headline "3. Store real files as values, read them back, compare every byte"
files=()
while IFS= read -r file; do
    files+=("$file")
done < <(cd "$root" && find README.md CONTRIBUTING.md LICENSE docs crates/protocol/src crates/ring/src \
    examples/data -type f -size -2000k 2>/dev/null | sort | head -60)
head -c 8000000 "$annulet" >"$work/8-megabytes"
total=0
for file in "${files[@]}"; do
    "$annulet" put "file:$file" --file "$root/$file"
    total=$((total + $(wc -c <"$root/$file")))
done
"$annulet" put file:8-megabytes --file "$work/8-megabytes"
took "stored ${#files[@]} files totalling $total bytes, and one file of 8,000,000 bytes"
step=$(now_ms)
for file in "${files[@]}"; do
    "$annulet" get "file:$file" | cmp - "$root/$file" || fail "$file differs after reading it back"
done
"$annulet" get file:8-megabytes | cmp - "$work/8-megabytes" || fail "the large file differs"
took "read all of them back: every byte matches"

headline "4. Choose a consistency level per request: how many of the three replicas must answer"
for level in one quorum all r=1,w=3; do
    step=$(now_ms)
    "$annulet" put level:demo "written at $level" --level "$level"
    [[ $("$annulet" get level:demo --level "$level") == "written at $level" ]] ||
        fail "the write at $level was not seen"
    took "put and get at $level"
done

headline "5. Kill one node with SIGKILL and keep working"
kill -KILL "${pids[1]}"
say "killed node 2, process ${pids[1]}"
pairs=()
keys=()
for number in {1..20}; do
    pairs+=("during:$number=written while node 2 was down, $number")
    keys+=("during:$number")
done
"$annulet" mput --level quorum "${pairs[@]}" >/dev/null
read_back=$("$annulet" mget --level quorum "${keys[@]}" | wc -l)
[[ $read_back -eq 20 ]] || fail "only $read_back of 20 keys were read at quorum"
took "20 writes and 20 reads at quorum succeeded"
say "Level all needs every replica, so this write fails:"
say "annulet put k v --level all"
code=0
"$annulet" put k v --level all --timeout 1s 2>"$work/refused" || code=$?
show <"$work/refused"
[[ $code -eq 3 ]] || fail "a write at level all exited with code $code, not 3"
"$annulet" cluster status | show
say "The other nodes store hints for the writes that node 2 misses:"
say "annulet cluster hints"
"$annulet" cluster hints | show

start_node_2() {
    rm -f "$work/server.out"
    mkfifo "$work/server.out"
    "$annulet" serve --config "$folder/node-2/server.toml" >"$work/server.out" \
        2>>"$work/server.err" </dev/null &
    second=$!
    exec 4<"$work/server.out"
    wait_for_line 4 "listening"
    took "node 2 restarted on its existing data directory, process $second"
}

headline "6. Restart the node"
start_node_2

# Counts what node 2 has of the keys: with the others paused, only it can answer.
known_to_node_2() {
    paused=("${pids[0]}" "${pids[2]}")
    kill -STOP "${paused[@]}"
    known=$("$annulet" mget --level one --timeout 10s "${keys[@]}" 2>/dev/null | wc -l) || true
    kill -CONT "${paused[@]}"
    paused=()
}

headline "7. Hinted handoff delivers the missed writes"
step=$(now_ms)
for round in {1..100}; do
    kept_for_it=$("$annulet" cluster hints --json | tr ',' '\n' | grep -c '"owner":' || true)
    [[ $kept_for_it -ne 0 ]] || break
    [[ $round -lt 100 ]] || fail "the hints for node 2 were not delivered"
    sleep 0.1
done
took "all hints were delivered, with no read needed to trigger it"
known_to_node_2
say "with the other two nodes paused, node 2 has $known of the 20 new keys"
[[ $known -eq 20 ]] || fail "node 2 is missing keys after hinted handoff"

headline "8. Read repair: node 2 hangs, and it and the writer are killed before hints are stored"
paused=("$second")
kill -STOP "$second"
pairs=()
keys=()
for number in {1..20}; do
    pairs+=("orphan:$number=written by a client that died, $number")
    keys+=("orphan:$number")
done
: >"$work/acknowledged"
"$annulet" mput --level quorum "${pairs[@]}" >"$work/acknowledged" &
writer=$!
# It is killed once all is acknowledged, before it finds out that node 2 will not answer.
until [[ $(wc -l <"$work/acknowledged") -ge 20 ]] || ! kill -0 "$writer" 2>/dev/null; do
    sleep 0.01
done
# Not the shell's to tell of any more, or it would say that they were killed.
disown "$writer" "$second" 2>/dev/null || true
kill -KILL "$writer" "$second" 2>/dev/null || true
while kill -0 "$second" 2>/dev/null; do sleep 0.01; done
paused=()
read_back=$("$annulet" mget --level quorum "${keys[@]}" | wc -l)
[[ $read_back -eq 20 ]] || fail "only $read_back of 20 acknowledged keys were read at quorum"
took "20 writes acknowledged by two of three nodes; the writer and node 2 were killed"
start_node_2
known_to_node_2
say "with the other two nodes paused, node 2 has $known of these 20 keys"
# A read answers once its level is met; what a replica lacks is written to it meanwhile, and goes
# on while this one program reads the keys a second time.
for round in {1..10}; do
    step=$(now_ms)
    read_back=$("$annulet" mget --level all "${keys[@]}" "${keys[@]}" | wc -l)
    [[ $read_back -eq 40 ]] || fail "only $read_back of 40 reads at level all were answered"
    took "read all 20 twice at level all: this queries every replica and repairs stale ones"
    known_to_node_2
    say "with the other two nodes paused again, node 2 has $known of them"
    [[ $known -ne 20 ]] || break
    [[ $round -lt 10 ]] || fail "node 2 was not repaired"
done
"$annulet" put k v --level all
"$annulet" cluster status | show

headline "Done in $((($(now_ms) - began) / 1000)) s"
if [[ ${KEEP:-} != 1 ]]; then
    say "The cluster listened on ${addresses[*]} and is shutting down."
    say "KEEP=1 make demo leaves it running. To start a cluster of your own:"
    say "  $annulet dev"
    say "Then try, in another terminal in the same directory:"
else
    kept=1
    say "The cluster listens on ${addresses[*]}."
    say "Stop it with: kill $second $dev; rm -r $work"
    say "Try:"
    say "  export ANNULET_PROFILE=$profile"
fi
say "  $annulet put greeting hello"
say "  $annulet get greeting --json --level all"
say "To see the cluster in the web dashboard, run this and open the link that it prints:"
say "  $annulet ui"
