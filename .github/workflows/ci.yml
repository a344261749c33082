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
      - run: .ci/run

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    container: *container
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        name: [log, sim, state, faults, cluster, interop, agents, dist, release, fuzz]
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
      - run: .ci/long ${{ matrix.name }}
