# Runs the gate for every change, all of `.ci/run full` every night, and checks the dependencies.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}-${{ github.event_name }}
  cancel-in-progress: true

jobs:
  test:
    # A kernel of 6.1 or newer, io_uring permitted, a real disk.
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 240 || 60 }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade test builds the last release.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal --component rustfmt,clippy
      - uses: actions/setup-node@v7
        with:
          node-version-file: .node-version
      - uses: mamba-org/setup-micromamba@v3
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest,cargo-deny,cargo-semver-checks
      # As root, because power cuts, full disks and partitions need mounts and network namespaces.
      - run: |
          git config --global --add safe.directory "$PWD"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run ${{ github.event_name == 'schedule' && 'full' || '' }}

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
      - uses: EmbarkStudios/cargo-deny-action@v2
