name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        # Each line is a job, whose suites share their builds. `cargo xtask test --list` describes them.
        suites:
          - repository book lints dependencies configuration model
          - regular slow
          - go etcd applications readme
          - simulator seeds proof
          - clusters browser operators
          - timing
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/micromamba
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/go/go.mod
          cache: false
      # As root, the script can install its tools.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" CI=true QUORATE_REQUIRE_ADVISORIES=1 bash -c 'git config --global --add safe.directory "$PWD" && .ci/run ${{ matrix.suites }}'

  # Keeps the packages working between releases, with a binary that builds quickly.
  packages:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/micromamba
      - run: sudo env "PATH=$PATH" "HOME=$HOME" bash -c 'git config --global --add safe.directory "$PWD" && cargo xtask test --install packages -- --profile dev'
