# This workflow has not run yet. It has only been checked with actionlint.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: make ${{ matrix.target }} (${{ matrix.arch }})
    strategy:
      fail-fast: false
      matrix:
        target: [test, test-system, demo, package]
        arch: [amd64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 120
    # Debian 12: the tests use its packages, and a program built there also runs on later systems.
    container:
      image: rust:1-bookworm
      # Tests and the demo create containers, control groups, namespaces and mounts.
      options: --privileged --cgroupns=host --init
      # Overlay mounts do not work on the container's own overlay file system.
      volumes:
        - /tmp
        - /var/tmp
    env:
      CARGO_INCREMENTAL: "0"
      # No test may be left out, except that arm64 has no microVMs.
      HOLDFAST_TEST_ALL: ${{ (matrix.arch == 'amd64' || matrix.target == 'test') && '1' || '' }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
        if: startsWith(matrix.target, 'test')
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: make ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        if: matrix.target == 'package'
        with:
          name: holdfast-${{ matrix.arch }}
          path: target/debian/*.deb
          if-no-files-found: error

  macos:
    name: command line (macOS)
    runs-on: macos-15
    timeout-minutes: 60
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup update stable
      - run: cargo build --locked --release -p holdfast --no-default-features
      - run: target/release/holdfast --help
      - uses: actions/upload-artifact@v4
        with:
          name: holdfast-macos-arm64
          path: target/release/holdfast
          if-no-files-found: error
