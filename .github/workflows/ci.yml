# Provides the machine for .ci/run, which contains all checks.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 100
    container:
      # Debian 12 with the oldest supported Rust.
      image: rust:1.95-bookworm
      # The tests need /dev/fuse and namespaces, an init that reaps their daemons, and a directory
      # that is not on overlayfs.
      options: --privileged --init --volume /var/tmp
    steps:
      - uses: actions/checkout@v7
        with:
          # Some suites build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      # scripts/test installs SeaweedFS and cargo-deny with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      # Git refuses a checkout that belongs to another user.
      - run: chown -R root:root .
      - run: .ci/run
