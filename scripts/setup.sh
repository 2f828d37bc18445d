#!/usr/bin/env bash
# Installs what building, testing and linting need beyond Rust itself. Does nothing when all of
# it is there. As root on Debian or Ubuntu it installs; elsewhere it says what to install.
#
#   scripts/setup.sh --build   what building the program needs, which every other mode includes
#   scripts/setup.sh --python  Python
#   scripts/setup.sh --node    Node
#   scripts/setup.sh --lint    Python, ShellCheck, Luacheck and cargo-deny
#   scripts/setup.sh --rust    what the tests of the crates need
#   scripts/setup.sh           what the tests of all languages need
#   scripts/setup.sh --bench   that, and the stores from Debian that the benchmarks compare with
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
deny_version=0.20.2
nextest_version=0.9.143

mode=${1:---all}
is_mode() { # name...
    [[ " $* " == *" ${mode#--} "* ]]
}

# Prints the package's name when the command is missing.
need() { # command package
    command -v "$1" >/dev/null || [[ -x /usr/sbin/$1 ]] || echo "$2"
}

# Whether the system would install at least this major version.
is_offered() { # package major
    local offered
    offered=$(LC_ALL=C apt-cache policy "$1" 2>/dev/null | sed -n 's/^ *Candidate: \([0-9]*\).*/\1/p')
    ((${offered:-0} >= $2))
}

node_needed=26

missing_packages() {
    need make make
    need c++ g++
    # bindgen, which writes the bindings to RocksDB, loads libclang when it runs.
    if [[ -z ${LIBCLANG_PATH:-} && $(uname -s) == Linux ]] &&
        ! compgen -G '/usr/lib/llvm-*/lib/libclang.so*' >/dev/null &&
        ! compgen -G '/usr/lib*/libclang.so*' >/dev/null; then
        echo libclang-dev
    fi
    # The long tier puts regions into network namespaces, and cuts the link between them.
    if is_mode rust all bench && [[ ${TIER:-} == long && $(uname -s) == Linux ]]; then
        need ip iproute2
        need nft nftables
        # It also counts instructions.
        need valgrind valgrind
    fi
    if is_mode python lint all bench; then
        # The Python package is built, checked and tested in an environment of its own.
        need python3 python3
        python3 -c 'import ensurepip, venv' 2>/dev/null || echo python3-venv
    fi
    if is_mode lint; then
        need shellcheck shellcheck
        need luacheck lua-check
    fi
    # The long tier runs servers and clients with wrong clocks.
    if is_mode python all bench && [[ ${TIER:-} == long && $(uname -s) == Linux ]] &&
        ! compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' >/dev/null &&
        ! compgen -G '/usr/lib*/faketime/libfaketimeMT.so.1' >/dev/null; then
        echo libfaketime
    fi
    # An older Node would be installed only to be refused below.
    if is_mode node all bench && { command -v node >/dev/null || is_offered nodejs "$node_needed"; }; then
        need node nodejs
        need npm npm
    fi
    if is_mode bench; then
        need etcd etcd-server
        need redis-server redis-server
        # The client of etcd is generated from etcd's definitions and protobuf's own ones.
        need protoc protobuf-compiler
        [[ -f /usr/include/google/protobuf/descriptor.proto ||
            -f /usr/local/include/google/protobuf/descriptor.proto ]] || echo libprotobuf-dev
    fi
}

install_packages() {
    local packages=("$@")
    if [[ $(id -u) -ne 0 ]] || ! command -v apt-get >/dev/null; then
        {
            echo "setup.sh: missing on this machine: ${packages[*]} (Debian's package names)."
            echo "setup.sh: on Debian or Ubuntu: sudo apt-get install ${packages[*]}"
        } >&2
        exit 1
    fi
    apt-get update
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "${packages[@]}"
}

# Ends here if a version is too old or there is none: a system's own may be years old.
demand() { # name version needed where
    awk -v has="$2" -v needed="$3" 'BEGIN {
        split(has, h, "."); split(needed, n, ".")
        exit h[1] * 1000 + h[2] < n[1] * 1000 + n[2]
    }' || {
        echo "setup.sh: $1 $3 or newer is needed, and $(id -un) has ${2:-none}: see $4" >&2
        exit 1
    }
}

# Installs a cargo subcommand if it is missing: conda-forge's build if possible, else from source.
provide() { # subcommand version
    local program=cargo-$1 prebuilt bin=${CARGO_HOME:-$HOME/.cargo}/bin
    ! cargo "$1" --version >/dev/null 2>&1 || return 0
    if command -v micromamba >/dev/null && prebuilt=$("$root/scripts/tool.sh" "$program"); then
        mkdir -p "$bin"
        cp "$prebuilt" "$bin/"
        ! cargo "$1" --version >/dev/null 2>&1 || return 0
        rm "$bin/$program"
    fi
    echo "setup.sh: compiling $program (3 to 5 minutes on two cores, once)" >&2
    # Unoptimised, it builds in a third of the time and is fast enough.
    CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug "$program@$2"
}

missing=$(missing_packages)
if [[ -n $missing ]]; then
    # shellcheck disable=SC2086 # One package a word.
    install_packages $missing
fi

# After the packages: `sudo make setup` installs them, though Rust is the user's and not root's.
rust=$(cargo --version 2>/dev/null | cut -d ' ' -f 2) || true
needed=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
demand Rust "$rust" "$needed" https://rustup.rs
if is_mode rust all bench; then
    provide nextest "$nextest_version"
fi
if is_mode python lint all bench; then
    python=$(python3 -c 'import platform; print(platform.python_version())')
    demand Python "$python" 3.11 https://www.python.org
fi
if is_mode lint; then
    provide deny "$deny_version"
fi
if is_mode node all bench; then
    demand Node "$(node -p process.versions.node 2>/dev/null)" "$node_needed" https://nodejs.org
fi
