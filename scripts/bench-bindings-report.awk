# Turns the measurements of `scripts/bench-bindings.sh` into tables: one line a cell with the medians
# of all rounds, then what the packages are to reach against what was measured. Ratios are of one
# round, since the machine's own speed differs from minute to minute; their median is judged.
#
# `bench-median.awk` comes before it. Lines of input: an object of JSON a cell, with its name, its
# `rate` a second and the `cpu_us` of the client's process a call, in the order of the rounds; or
# with its name and `resident_mb`, a list, of so many `operations`.
#
# Memory that grows ends it with an error. Speeds do not: they depend on the machine.

/"resident_mb"/ {
    if (!lists++) printf "\n| process | MB after each tenth of the operations |\n|---|---|\n"
    process[lists] = name()
    match($0, /\[.*\]/)
    resident[lists] = substr($0, RSTART + 1, RLENGTH - 2)
    printf "| %s | %s |\n", process[lists], resident[lists]
    next
}

{
    cell = name()
    if (!(cell in rounds)) order[++cells] = cell
    n = ++rounds[cell]
    rate[cell, n] = field("rate")
    cpu[cell, n] = field("cpu_us")
    # Of one caller, who always waits.
    wait[cell, n] = 1e6 / rate[cell, n]
}

END {
    if (lists) {
        printf "\n| target | measured | |\n|---|---|---|\n"
        for (i = 1; i <= lists; i++) steady(process[i], resident[i])
        printf "\n"
        exit grown
    }
    if (!cells) exit
    printf "\n| cell | per second | least-most | CPU us a call |\n|---|---|---|---|\n"
    for (i = 1; i <= cells; i++) row(order[i])
    printf "\n| target | measured, by rounds | |\n|---|---|---|\n"
    faster("python annulet get", "python glide get", 1.3)
    faster("python annulet put", "python glide put", 1.0)
    faster("python annulet sync get", "python redis-py get", 0.6)
    faster("node annulet get", "node glide get", 1.3)
    faster("node annulet get", "node ioredis get")
    faster("node annulet multiGet", "node ioredis mget", 0.8)
    faster("node annulet multiGet, 4 calls", "node ioredis mget, 4 calls")
    dearer("python annulet get", "rust get", 8)
    dearer("python annulet put", "rust put", 8)
    dearer("node annulet get", "rust get", 5)
    dearer("node annulet put", "rust put", 5)
    slower("swift annulet get, one caller", "rust get, one caller", 1.5)
    printf "\n"
}

function name() {
    match($0, /"cell": *"[^"]*"/)
    split(substr($0, RSTART, RLENGTH), quoted, "\"")
    return quoted[4]
}

function field(what,   found) {
    if (!match($0, "\"" what "\": *[-+.0-9eE]+")) return 0
    found = substr($0, RSTART, RLENGTH)
    sub(/.*: */, "", found)
    return found + 0
}

function row(cell) {
    printf "| %s | %d | %s | %.1f |\n", cell, median(rate, cell), spread(rate, cell), median(cpu, cell)
}

# Calls a second, of those of another client; without a target it is only shown.
function faster(ours, theirs, target,   measured) {
    if (!compare(ours, theirs, rate, "of")) return
    measured = median(compared, ours)
    if (target == "") printf "| %s, of %s | %s x | |\n", ours, theirs, listed(ours, "%.2f")
    else printf "| %s: at least %s x %s | %s x | %s |\n", ours, target, theirs,
        listed(ours, "%.2f"), verdict(measured >= target)
}

# The client's processor time a call, above that of Rust's.
function dearer(ours, theirs, target) {
    if (!compare(ours, theirs, cpu, "above")) return
    printf "| %s: CPU a call less that of %s: under %d us | %s us | %s |\n", ours, theirs, target,
        listed(ours, "%.1f"), verdict(median(compared, ours) < target)
}

# The time that one caller waits, of that of Rust's.
function slower(ours, theirs, target) {
    if (!compare(ours, theirs, wait, "of")) return
    printf "| %s: time at most %s x that of %s | %s x | %s |\n", ours, target, theirs,
        listed(ours, "%.2f"), verdict(median(compared, ours) <= target)
}

# What a process holds at most in the last half of the operations, above what it held before: one
# that keeps 8 bytes of each comes to 8 MB, and what allocators and collectors hold back differs by
# two or three. Fewer than two million operations are for the most part a warm-up: not judged.
function steady(what, list,   held, n, i, half, most, more) {
    n = split(list, held, ",")
    # The first tenth is for warming up.
    for (i = 2; i <= n; i++) {
        half = i > n / 2 ? "last" : "first"
        if (held[i] + 0 > most[half]) most[half] = held[i] + 0
    }
    more = most["last"] - most["first"]
    printf "| %s: under 5 MB more in the last half | %.1f MB | %s |\n", what, more,
        operations < 2e6 ? "" : verdict(more < 5)
    if (operations >= 2e6 && more >= 5) grown = 1
}

# Compares two cells round by round; whether both were measured.
function compare(ours, theirs, values, how,   i) {
    if (!(ours in rounds) || rounds[ours] != rounds[theirs]) return 0
    for (i = 1; i <= rounds[ours]; i++)
        compared[ours, i] = how == "of" ? values[ours, i] / values[theirs, i] : \
            values[ours, i] - values[theirs, i]
    return 1
}

function listed(cell, format,   text, i) {
    for (i = 1; i <= rounds[cell]; i++)
        text = text (i > 1 ? ", " : "") sprintf(format, compared[cell, i])
    return text
}
