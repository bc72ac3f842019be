#!/usr/bin/env bash
# Type-checks the workspace and its tests for macOS, on Linux. It leaves out the two C libraries, so it needs no SDK.
set -euo pipefail
cd "$(dirname "$0")/../../.."
target=aarch64-apple-darwin
rustup target add $target

# A table for a native library takes the place of its build script. That of aws-lc has the version in its name.
aws_lc=aws_lc_$(cargo pkgid aws-lc-sys | sed 's/.*@//; s/\./_/g')
# The harness of the benchmarks has C code that cannot be replaced like this.
cargo check --locked --workspace --exclude quorate-benches --all-targets --keep-going --target $target \
    --config "target.$target.$aws_lc.rustc-cfg=['universal']" \
    --config "target.$target.$aws_lc.include='none'" \
    --config "target.$target.mimalloc.rustc-cfg=[]" "$@"
