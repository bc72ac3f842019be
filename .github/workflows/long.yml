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
        part: [tests, go, applications, tuf, endurance, packages, operators, host, releases, outside, torture, simulation, search, stalls, fuzzers, mutants, seeded-bugs, minimum-rust, macos, arm]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The parts `operators` and `releases` build the previous release from the history.
          fetch-depth: 0
      - uses: ./.github/micromamba
      - uses: actions/setup-go@v5
        if: contains(fromJSON('["go", "applications", "tuf", "endurance", "mutants"]'), matrix.part)
        with:
          go-version-file: tests/go/go.mod
          cache: false
      - run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/long ${{ matrix.part }}
      # Survivors do not fail the job, so the report goes where people will see it.
      - run: (echo '```'; sudo cat target/mutants/report.txt; echo '```') >>"$GITHUB_STEP_SUMMARY"
        if: matrix.part == 'mutants'
