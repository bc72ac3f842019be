#!/usr/bin/env bash
# Requires that approvers build the same modules: in different directories, with different home directories and settings,
# and with and without the sources of the standard library. Needs rustup, and changes no installed toolchain.
set -euo pipefail
guests=$(realpath "$(dirname "$0")/../../../src/guest")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unset RUSTUP_TOOLCHAIN
pinned=$(cd "$guests/rust" && rustup show active-toolchain | cut -d ' ' -f 1)
toolchain=$(realpath "$(rustc "+$pinned" --print sysroot)")

# Builds all examples as a new user: its home directory, and whether to add or to remove rust-src.
build_as() (
    home=$1
    mkdir -p "$home"/{.cargo,.rustup/toolchains}
    # This may name a mirror.
    cp "${CARGO_HOME:-$HOME/.cargo}/config.toml" "$home/.cargo" 2>/dev/null || true
    mkdir "$home/.rustup/toolchains/$pinned"
    cp -r "$toolchain"/{bin,lib} "$home/.rustup/toolchains/$pinned"
    export HOME=$home CARGO_HOME=$home/.cargo RUSTUP_HOME=$home/.rustup
    cp -rL "$guests" "$home/source"

    cd "$home/source/rust"
    rm -rf target
    if [[ $2 == add ]]; then
        rustup --quiet component add rust-src
        printf '\n[profile.release]\ndebug = true\nopt-level = 1\n' >>"$CARGO_HOME/config.toml"
        export RUSTFLAGS=-Copt-level=2 CARGO_PROFILE_RELEASE_LTO=off
    else
        rm -rf "$RUSTUP_HOME/toolchains/$pinned/lib/rustlib/src"
    fi
    ./build.sh auction bank registry
    sha256sum target/*.wasm
)

build_as "$work/ann" remove >"$work/first"
build_as "$work/users/Bob Smith" add >"$work/second"
diff "$work/first" "$work/second"
cat "$work/first"
