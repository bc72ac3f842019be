#!/usr/bin/env bash
# Builds the example programs from source into target/guests, and installs what that needs. Needs rustup and npm.
set -euo pipefail
cd "$(dirname "$0")/../../.."
out=$PWD/target/guests
mkdir -p "$out"

rustup target list --installed | grep -qx wasm32-unknown-unknown || rustup target add wasm32-unknown-unknown
(
    cd src/guest/rust
    export CARGO_TARGET_DIR=$out/rust
    cargo fmt --check
    cargo clippy --quiet --release --lib --examples -- --deny warnings
    cargo build --quiet --release --examples
)
for name in bank registry; do
    cp "$out/rust/wasm32-unknown-unknown/release/examples/$name.wasm" "$out/$name-rust.wasm"
done

# It builds in a copy, so that npm writes nothing into the sources.
cp -r src/guest/assemblyscript "$out"
(
    cd "$out/assemblyscript"
    npm install --silent --no-audit --no-fund
    npm run --silent build
)
cp "$out/assemblyscript/bank.wasm" "$out/bank-assemblyscript.wasm"
wc --bytes "$out"/*.wasm
