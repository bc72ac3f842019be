#!/usr/bin/env bash
# Builds the last release of tests/releases.txt from the history, unless that is done. Prints the path of its binary.
set -euo pipefail
cd "$(dirname "$0")/../.."
fail() { echo "$*" >&2; exit 1; }

read -r version commit < <(grep '^[0-9]' tests/releases.txt | tail -n 1)

# The changelog begins with what is being worked on: unreleased changes, or the release that is being made. The
# previous release has the next heading, or the first one if nothing has changed since.
headings=$(grep -m 2 '^## ' CHANGELOG.md)
[[ $headings == *"[$version]"* ]] ||
    fail "tests/releases.txt ends with $version, but CHANGELOG.md has a later release; add its version and commit to that list"

directory=$(realpath -m "${CARGO_TARGET_DIR:-target}/releases/$commit")
binary=$directory/target/debug/quorate
if [[ ! -x $binary ]]; then
    git cat-file -e "$commit" ||
        fail "cannot build release $version: this clone lacks its commit $commit; if it is shallow, run 'git fetch --unshallow'"
    mkdir -p "$directory"
    git archive "$commit" | tar -x -C "$directory"
    cargo build --quiet --locked --package quorate --manifest-path "$directory/Cargo.toml" --target-dir "$directory/target"
fi
echo "$binary"
