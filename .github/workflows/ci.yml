# Runs .ci/run on every push and pull request. See docs/internals/testing.md.
name: CI

on:
  push:
  pull_request:

permissions:
  contents: read

# A new commit cancels the run of its pull request. Every push gets its own result.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      rust: ${{ steps.manifest.outputs.rust }}
    steps:
      - uses: actions/checkout@v7
      - id: manifest
        run: sed -n 's/^rust-version = "\(.*\)"$/rust=\1/p' Cargo.toml >>"$GITHUB_OUTPUT"

  test:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # As root on Debian, the scripts install what they lack, including Swift, whose toolchain mounts
    # file systems. `--init` reaps the nodes that tests kill.
    container:
      image: rust:${{ needs.version.outputs.rust }}-bookworm
      options: --privileged --init
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    env:
      CACHE: ci-${{ needs.version.outputs.rust }}
    steps:
      # GitHub promises 14 GB of disk, and a run needs 15 besides its caches.
      - name: Delete the runner's unused toolchains
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Prepare the container
        run: |
          # The workspace belongs to the runner's user, and the lints list its files with git.
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          # Without zstd, the cache action uses gzip, which is far slower.
          apt-get update
          apt-get install --yes --no-install-recommends zstd
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      # It provides RocksDB, cargo-nextest and cargo-deny, which would otherwise be compiled.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Cache the compiled libraries and the tools
        uses: actions/cache@v6
        with:
          path: |
            ~/.cache/annulet
            /usr/local/cargo/registry/cache
            /usr/local/cargo/registry/index
          key: ${{ env.CACHE }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.cargo/config.toml', 'scripts/rocksdb.sh') }}
          restore-keys: ${{ env.CACHE }}-
      # A cache entry never changes, and this record changes more often than the libraries.
      - name: Cache the record of the last Swift tests that passed
        uses: actions/cache@v6
        with:
          path: ~/.cache/annulet/swift-passed
          key: swift-${{ github.run_id }}
          restore-keys: swift-
      - run: bash .ci/run
