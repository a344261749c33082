name: Toolchains
description: Adds what .ci/run and .ci/long need to a Rust container; they install the rest themselves.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        rustup component add clippy rustfmt
        apt-get -qq update
        apt-get -qq install -y --no-install-recommends python3-venv
    - uses: actions/setup-go@v5
      with:
        go-version: stable
        cache: false
    - uses: mamba-org/setup-micromamba@v2
    - uses: Swatinem/rust-cache@v2
