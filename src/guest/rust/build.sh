#!/usr/bin/env bash
# Builds the program examples/NAME as target/NAME.wasm. The same source gives the same bytes, in any directory, for any user.
#
# Usage: build.sh NAME...
#
# A plain `cargo build` does not: a module names the source file of each panic, with a path of the machine that has built it.
set -euo pipefail
(($# > 0)) || { echo "usage: $0 NAME..., e.g. $0 bank" >&2; exit 2; }
cd -P "$(dirname "$0")"

# These would override the settings in this directory.
unset RUSTUP_TOOLCHAIN RUSTC RUSTC_BOOTSTRAP CARGO_BUILD_RUSTC "${!CARGO_PROFILE_@}"
export CARGO_INCREMENTAL=0

pinned=$(sed -n 's/^channel = "\(.*\)"$/\1/p' rust-toolchain.toml)
compiler=$(rustc --version --verbose) || true
if [[ $compiler != "rustc $pinned "* ]]; then
    echo "only Rust $pinned builds the same module as the other parties: run 'rustup toolchain install' in $PWD" >&2
    exit 1
fi

# Each call clears the program's memory, and the default stack of 1 MiB would be most of that.
flags=(-Clink-arg=-zstack-size=32768)

# Of several matching prefixes, the last one counts. The name of a registry's directory differs between its mirrors.
cargo fetch --quiet --locked
cargo_home=${CARGO_HOME:-$HOME/.cargo}
flags+=("--remap-path-prefix=$PWD=." "--remap-path-prefix=$cargo_home=/cargo")
for registry in "$cargo_home"/registry/src/*; do
    flags+=("--remap-path-prefix=$registry=/crates")
done

# With the component rust-src, the compiler would name the local copy of the standard library.
commit=$(sed -n 's/^commit-hash: //p' <<<"$compiler")
flags+=("--remap-path-prefix=$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$commit")

# One at a time, because Cargo would otherwise give each the features that the others need.
for name in "$@"; do
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") \
        cargo build --quiet --locked --release --package "$name" --target wasm32-unknown-unknown --target-dir target
    cp "target/wasm32-unknown-unknown/release/${name//-/_}.wasm" "target/$name.wasm"
done
