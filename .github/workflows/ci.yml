name: CI

on:
  push:
    branches: [main]
  pull_request:
  # For the long tests, and for new advisories, which appear without a commit.
  schedule:
    - cron: "17 4 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # .ci/setup installs Debian's packages, and tests create network namespaces and mount file systems.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests of the Helm chart install earlier charts from their commits.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # .ci/setup installs Redis 7.4 with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run

  nightly:
    if: github.event_name == 'schedule'
    strategy:
      fail-fast: false
      matrix:
        part: [simulation, heavy, extremes, instructions, imports, upgrades, peers, outside, packages, fuzz, programs,
          suites, chart, campaign, resharding, growth, mistakes, site, platforms, portable]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/nightly ${{ matrix.part }}

  platforms:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-latest, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      # The default of macOS is 256 open files.
      - run: ulimit -Sn 10240 && cargo test --workspace --no-fail-fast

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo install cargo-deny --locked --version 0.19.0
      - run: cargo deny --workspace check --config deploy/deny.toml advisories
