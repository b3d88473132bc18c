name: CI

on:
  push:
    branches: [main]
  pull_request:
  merge_group:
  workflow_dispatch:
  schedule:
    - cron: "17 4 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  # The short checks of a pull request. They also run on `main`, which fills their caches.
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: clippy
            command: .ci/run format clippy
          - name: rustdoc
            command: .ci/run rustdoc
          # With `CI`, a test fails if it lacks root or a package that only the gate installs.
          - name: test
            command: env -u CI cargo test --locked --workspace --no-fail-fast
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt --no-self-update
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        with:
          key: ${{ matrix.name }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: ${{ matrix.command }}

  # Runs in the merge queue, nightly and on request. Only the nightly run adds fresh seeds.
  gate:
    if: github.event_name != 'pull_request' && github.event_name != 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The gate installs Debian packages. Its tests create namespaces and mounts, and orphan processes.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - name: Install the languages of the tests
        run: |
          micromamba create --yes --prefix /opt/languages --channel conda-forge openjdk=25 maven=3.10 python=3.15
          echo /opt/languages/bin >>"$GITHUB_PATH"
          # Debian's GCC predates C23. With its own sysroot, this one would not find Debian's libraries.
          micromamba create --yes --prefix /opt/gcc --channel conda-forge gcc=16
          printf '%s\n' '#!/bin/sh' 'exec /opt/gcc/bin/cc --sysroot=/ "$@"' >/usr/local/bin/cc
          chmod +x /usr/local/bin/cc
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
      - if: github.event_name == 'schedule'
        run: .ci/run --nightly
      - if: failure()
        uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: logs
          path: target/ci/logs

  portable:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal --no-self-update
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo +1.100 run --locked -p quorate-examples --example lock
      - run: 'cargo +1.100 test --locked -p quorate-examples --lib embedded_tests::'
      - run: cargo +1.100 build --locked

  # Real ARM64 processors reorder memory accesses, which the emulator of the release test does not.
  arm64:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 45
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - uses: Swatinem/rust-cache@6323deb102c322ba6fcbdcafc7e3dddab59af2b6 # v2.9.2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: env -u CI cargo test --locked --workspace --no-fail-fast
      - run: cargo run --locked -p quorate-examples --example lock

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@91bf2b620e09e18d6eb78b92e7861937469acedb # v2.0.17
        with:
          rust-version: "1.100.1"
          command: check advisories

  book:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          environment-name: book
          create-args: mdbook=0.5.2
      - run: micromamba run --name book mdbook build docs
