name: Long tests

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        suite:
          - all-rust
          - all-go
          - kubernetes
          - tuf
          - endurance
          - packages
          - drills
          - host
          - releases
          - outside
          - sequences
          - torture
          - simulation
          - search
          - stalls
          - fuzzers
          - mutants
          - pbft-mutants
          - seeded-bugs
          - minimum-rust
          - macos
          - arm
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The suites `drills` and `releases` build the previous release from the history.
          fetch-depth: 0
      - uses: ./.github/micromamba
      - uses: actions/setup-go@v5
        if: contains(fromJSON('["all-go", "kubernetes", "tuf", "endurance", "mutants"]'), matrix.suite)
        with:
          go-version-file: tests/go/go.mod
          cache: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" bash -c 'git config --global --add safe.directory "$PWD" && .ci/run ${{ matrix.suite }}'
      # Survivors do not fail the job, so the report goes where people will see it.
      - run: (echo '```'; sudo cat target/mutants/report.txt; echo '```') >>"$GITHUB_STEP_SUMMARY"
        if: endsWith(matrix.suite, 'mutants')
