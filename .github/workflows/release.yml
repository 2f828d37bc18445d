# Builds and tests the packages of a tag, and attaches them to a draft release. See RELEASING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  # A run from a branch builds the packages and creates no release.
  workflow_dispatch:
    inputs:
      without-pgo:
        description: Runners that build without a profile, such as "macos-15 ubuntu-24.04-arm"
        type: string

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  DEBFULLNAME: ${{ vars.DEBFULLNAME }}
  DEBEMAIL: ${{ vars.DEBEMAIL }}

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      rust: ${{ steps.manifest.outputs.rust }}
    steps:
      - uses: actions/checkout@v7
      - id: manifest
        name: Check that the tag names the version
        run: |
          field() { sed -n "s/^$1 = \"\(.*\)\"$/\1/p" Cargo.toml; }
          if [[ $GITHUB_REF_TYPE == tag && $GITHUB_REF_NAME != "v$(field version)" ]]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has $(field version)."
            exit 1
          fi
          echo "rust=$(field rust-version)" >>"$GITHUB_OUTPUT"

  linux:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    env:
      PGO: ${{ contains(format(' {0} ', inputs.without-pgo || vars.WITHOUT_PGO), format(' {0} ', matrix.runner)) && 'no' || 'yes' }}
    # Debian 12 determines the oldest supported glibc. The tests of the .deb, the image and the
    # Swift package mount file systems.
    container:
      image: rust:${{ needs.version.outputs.rust }}-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      # Without llvm-profdata, the packages would not be profile-guided.
      - run: rustup component add llvm-tools
      - run: make packages
      - name: Keep one copy of the packages that are the same on every platform
        if: matrix.runner != 'ubuntu-24.04'
        run: scripts/packages/remove-portable.sh
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: dist/annulet*
          if-no-files-found: error

  macos:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    env:
      PGO: ${{ contains(format(' {0} ', inputs.without-pgo || vars.WITHOUT_PGO), format(' {0} ', matrix.runner)) && 'no' || 'yes' }}
      MACOSX_DEPLOYMENT_TARGET: "13.0"
      RUSTUP_TOOLCHAIN: ${{ needs.version.outputs.rust }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - run: make packages
      - run: scripts/packages/remove-portable.sh
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: dist/annulet*
          if-no-files-found: error

  # The clients for Alpine and Windows. Their tests mount file systems, and take Windows's Python
  # from conda-forge.
  cross:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:${{ needs.version.outputs.rust }}-bookworm
      options: --privileged
    env:
      TARGETS: x86_64-unknown-linux-musl aarch64-unknown-linux-musl x86_64-pc-windows-gnu
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
          package-manager-cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make setup-python
      - run: xargs rustup target add <<<"$TARGETS"
      - run: xargs scripts/packages/cross.sh <<<"$TARGETS"
      - run: make test-platforms-{musl-node,windows-python,windows-node} CROSS_PACKAGES="$PWD/dist"
      - uses: actions/upload-artifact@v7
        with:
          name: cross
          path: dist/annulet*
          if-no-files-found: error

  advisories:
    needs: version
    runs-on: ubuntu-24.04
    container: rust:${{ needs.version.outputs.rust }}-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: make setup-lint
      - run: cargo deny --all-features check advisories

  release:
    if: github.ref_type == 'tag'
    needs: [linux, macos, cross, advisories]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - run: scripts/packages/checksums.sh
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag \
            --title "Annulet ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md for the changes."
