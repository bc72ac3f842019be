name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # Other parties need the same compiler to get the same bytes.
  RUSTUP_TOOLCHAIN: 1.95.0

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  upgrade:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The previous release is built from the history.
          fetch-depth: 0
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: cargo xtask test releases
      - uses: ./.github/micromamba
      - run: sudo env "PATH=$PATH" "HOME=$HOME" bash -c 'git config --global --add safe.directory "$PWD" && cargo xtask test --install drills -- --profile dev'

  build:
    strategy:
      matrix:
        architecture: [amd64, arm64]
    runs-on: ${{ matrix.architecture == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/micromamba
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: tests/external/packages/run.sh install
      - name: Build the tarballs, images, Debian package, chart and Python wheel
        run: PATH="$PWD/target/tools/packaging/bin:$PATH" cargo xtask dist --tag "$GITHUB_REF_NAME"
      - run: sudo env "PATH=$PATH" tests/external/packages/run.sh
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: target/packages
          if-no-files-found: error

  # Another machine, with other directories for the source and for the crates.
  rebuild:
    needs: build
    strategy:
      matrix:
        architecture: [amd64, arm64]
    runs-on: ${{ matrix.architecture == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          path: elsewhere
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - uses: actions/download-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: packages
      - name: Require that both builds give the same binary
        working-directory: elsewhere
        shell: bash
        run: |
          rebuilt=$(CARGO_HOME=$RUNNER_TEMP/crates cargo xtask dist --only-binary | grep '^bin/quorate: ')
          grep --line-regexp --fixed-strings "$rebuilt" ../packages/BUILD-INFO

  # The only job that may write runs no code from the repository. A maintainer publishes the draft.
  draft:
    needs: [ci, upgrade, build, rebuild]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@v4
      # Both builds have the chart and the list of dependencies. Those of amd64 are published.
      - name: Join the packages of both architectures
        run: |
          for architecture in arm64 amd64; do
            (cd $architecture && sha256sum --check SHA256SUMS && rm SHA256SUMS && mv BUILD-INFO BUILD-INFO-$architecture)
            mv $architecture/* . && rmdir $architecture
          done
          sums=$(sha256sum -- *)
          echo "$sums" >SHA256SUMS
      - uses: actions/attest-build-provenance@v2
        with:
          subject-checksums: SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md lists the changes." ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
