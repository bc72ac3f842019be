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

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/micromamba
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: tests/external/packages/run.sh install
      - run: PATH="$PWD/target/tools/packaging/bin:$PATH" cargo xtask dist --tag "$GITHUB_REF_NAME"
      - run: sudo env "PATH=$PATH" tests/external/packages/run.sh
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  # Another machine, with other directories for the source and for the crates.
  rebuild:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    outputs:
      binary: ${{ steps.build.outputs.binary }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          path: elsewhere
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - id: build
        working-directory: elsewhere
        shell: bash
        run: |
          CARGO_HOME=$RUNNER_TEMP/crates cargo xtask dist --only-binary | sed -n 's|^bin/quorate: |binary=|p' >>"$GITHUB_OUTPUT"

  # The only job that may write runs no code from the repository. A maintainer publishes the draft.
  draft:
    needs: [ci, build, rebuild]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - name: Require that both builds gave the same binary
        run: 'grep --line-regexp --fixed-strings "bin/quorate: $REBUILT" BUILD-INFO'
        env:
          REBUILT: ${{ needs.rebuild.outputs.binary }}
      - uses: actions/attest-build-provenance@v2
        with:
          subject-checksums: SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md lists the changes." ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
