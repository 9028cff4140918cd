# The checks themselves are in .ci/run, so that they are the same on a laptop.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
  # For the job `nightly`, and because advisories appear without a commit. GitHub disables this schedule
  # after 60 days without activity in a public repository. Enable the workflow again in the Actions tab.
  schedule:
    - cron: "17 5 * * 1"

permissions:
  contents: read

env:
  # For the jobs that deny warnings, because each Rust release adds lints. The other jobs use stable.
  LINT_TOOLCHAIN: "1.95.0"
  # A script fails instead of skipping a check that the machine cannot run.
  PARTISAN_CHECKS: required

concurrency:
  # A push must not wait for the weekly run, which takes hours.
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The programs of the last release are taken from the history.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$LINT_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: rustup default "$LINT_TOOLCHAIN"
      - uses: Swatinem/rust-cache@v2
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run
      - run: .ci/run long
      - run: .ci/run extended
        env:
          # Runs the deployment checks as root, through sudo, and fails instead of skipping them.
          PARTISAN_DEPLOYMENTS: required

  # The two commands of the README.
  readme:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install stable --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo run --bin partisan -- demo
      - run: cargo test --workspace

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$LINT_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: rustup default "$LINT_TOOLCHAIN"
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo apt-get update && sudo apt-get install --yes dnsmasq-base
      - run: .ci/run nightly
        env:
          PARTISAN_DEPLOYMENTS: required

  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          # The public API is compared with the commit of the last release.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$LINT_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: rustup default "$LINT_TOOLCHAIN"
      - uses: Swatinem/rust-cache@v2
      - run: .ci/run api
      - run: .ci/run example

  platforms:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the oldest supported Rust and the other targets
        run: |
          oldest=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install stable "$oldest" --profile minimal
          rustup target add --toolchain stable i686-unknown-linux-gnu aarch64-apple-darwin \
            x86_64-pc-windows-msvc wasm32-unknown-unknown thumbv7em-none-eabihf
      - run: .ci/run platforms
      - run: .ci/features

  dependencies:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories bans licenses sources
