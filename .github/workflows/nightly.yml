# Runs `make test-long`, with one job for each area of docs/design/long-runs.md.
# This workflow has not run yet. It has only been checked with actionlint.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  areas:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      list: ${{ steps.areas.outputs.list }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: areas
        run: echo "list=$(scripts/test-long.sh --areas | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  test-long:
    name: ${{ matrix.area }}
    needs: areas
    strategy:
      fail-fast: false
      matrix:
        area: ${{ fromJSON(needs.areas.outputs.list) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The container is that of ci.yml, which gives the reasons.
    container:
      image: rust:1-bookworm
      options: --privileged --cgroupns=host --init
      volumes:
        - /tmp
        - /var/tmp
    env:
      CARGO_INCREMENTAL: "0"
      HOLDFAST_TEST_ALL: "1"
      NEWEST_POSTGRES_BIN: /opt/postgres/bin
      HOLDFAST_PATRONI: /usr/bin/patroni
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The test of upgrades builds an earlier commit.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - if: matrix.area == 'postgres-log'
        run: |
          micromamba create --yes --prefix /opt/postgres --channel conda-forge postgresql
          apt-get update && apt-get install --yes --no-install-recommends patroni python3-etcd
      - run: make test-long AREA=${{ matrix.area }}
