#!/usr/bin/env bash
# Prints the path of Redis's source archive, whose Tcl tests run against the gateway. It comes from
# the source packages of Debian 12 or Ubuntu 24.04, without changing the system's apt settings.
set -euo pipefail

version=7.0.15
cache=${ANNULET_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}}/annulet/tools
archive=redis_$version.orig.tar.gz

download() {
    mkdir -p sources lists/partial
    for file in /etc/apt/sources.list /etc/apt/sources.list.d/{debian,ubuntu}.sources; do
        [[ -f $file ]] || continue
        sed -E 's/^Types:.*/Types: deb-src/; s/^deb /deb-src /' "$file" >"sources/${file##*/}"
    done
    local options=(
        -o Dir::Etc::SourceList=/dev/null -o "Dir::Etc::SourceParts=$PWD/sources"
        -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD"
    )
    apt-get "${options[@]}" update && apt-get "${options[@]}" source --download-only redis
}

if [[ ! -f $cache/$archive ]]; then
    mkdir -p "$cache"
    scratch=$(mktemp -d "$cache/redis-source.XXXXXX")
    trap 'rm -rf "$scratch"' EXIT
    if ! (cd "$scratch" && download >&2 && mv "$archive" "$cache/"); then
        echo "redis-source.sh: apt cannot fetch Redis $version: save it as $cache/$archive" >&2
        exit 1
    fi
fi
echo "$cache/$archive"
