name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-latest
    # The checks use Debian's packages. Some tests mount file systems and create network namespaces.
    container: &container
      image: rust:1-bookworm
      options: --privileged --shm-size 8g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/toolchains
      - run: echo "RUST=$(rustc -V)" >>"$GITHUB_ENV"
      - uses: actions/cache@v4
        with:
          path: ~/.cache/flotilla-ci/target-*
          key: ci-${{ env.RUST }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - run: .ci/run

  macos:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: macos-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --no-fail-fast

  windows:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: windows-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --no-fail-fast -p raft-log -p flotilla-db --features flotilla-db/json,flotilla-db/postcard,flotilla-db/stream,flotilla-db/sql

  list:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: names=$(.ci/long --list) && echo "names=$names" >>"$GITHUB_OUTPUT"

  long:
    needs: list
    runs-on: ubuntu-latest
    container: *container
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.list.outputs.names) }}
    steps:
      - uses: actions/checkout@v4
        with:
          # `release` builds the earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - if: matrix.name == 'fuzz'
        run: rustup toolchain install nightly --profile minimal
      - if: matrix.name == 'interop'
        run: apt-get -qq install -y --no-install-recommends default-jdk-headless maven
      - if: matrix.name == 'sql'
        run: |
          git clone --quiet --depth 1 https://github.com/gregrahn/sqllogictest "$RUNNER_TEMP/sqllogictest"
          echo "FLOTILLA_SQL_CORPUS=$RUNNER_TEMP/sqllogictest/test" >>"$GITHUB_ENV"
      - run: .ci/long ${{ matrix.name }}
