#!/usr/bin/env bash
# Builds the example programs from source into target/guests, and installs what that needs. Needs rustup.
set -euo pipefail
cd "$(dirname "$0")/../../.."
out=$PWD/target/guests
mkdir -p "$out"

# It builds in a copy, so that nothing is written into the sources.
rm -rf "$out/rust/examples"
cp -rLp src/guest/rust "$out"
(
    cd "$out/rust"
    unset RUSTUP_TOOLCHAIN
    rustc --version >/dev/null || rustup toolchain install
    rustup target list --installed | grep -qx wasm32-unknown-unknown || rustup target add wasm32-unknown-unknown
    ./build.sh auction bank registry
)
for name in auction bank registry; do
    cp "$out/rust/target/$name.wasm" "$out/$name-rust.wasm"
done
(
    cd src/guest/rust
    cargo fmt --all --check
    cargo clippy --quiet --locked --workspace --target-dir "$out/clippy" -- --deny warnings
)

# For the tests of upgrades. An empty custom section gives the same bank another digest.
{ cat "$out/bank-rust.wasm"; printf '\0\2\1x'; } >"$out/bank-upgraded.wasm"
wc --bytes "$out"/*.wasm
