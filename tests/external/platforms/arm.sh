#!/usr/bin/env bash
# Requires that ARM and x86 agree, because each party chooses its own hardware. Runs on x86, with qemu.
#
# The fixtures of execution must pass on ARM. Then two x86 replicas and one ARM replica of four must reach a
# stable checkpoint, which needs equal states on all three. Installs qemu and a cross compiler, which takes root.
set -euo pipefail
cd "$(dirname "$0")/../../.."
directory=$(mktemp -d)
. tests/external/support.sh
trap 'end_all; rm -rf "$directory"' EXIT
trap 'exit 130' INT TERM

target=aarch64-unknown-linux-gnu
if ! type qemu-aarch64 aarch64-linux-gnu-gcc jq &>/dev/null; then
    apt-get update -qq
    apt-get install -y -qq --no-install-recommends qemu-user gcc-aarch64-linux-gnu libc6-dev-arm64-cross jq >/dev/null
fi
rustup target add $target
qemu=(qemu-aarch64 -L /usr/aarch64-linux-gnu)
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER=${qemu[*]}

# Without any optimization, an emulated replica would miss its timeouts.
for_arm=(--quiet --locked --target "$target" --config profile.dev.opt-level=1 --config profile.dev.package.quorate.opt-level=0
    --package quorate --package quorate-protocol-tests --no-default-features)
cargo build "${for_arm[@]}" --bin quorate --test execution
cargo test "${for_arm[@]}" --test execution -- match_the_fixture

if [[ -z ${QUORATE:-} ]]; then
    cargo build --quiet --locked --bin quorate
    QUORATE=target/debug/quorate
fi
cluster=$directory/cluster
"$QUORATE" init --dir "$cluster" --base-port "$base_port" >/dev/null
for id in 0 1 2; do
    node=("$QUORATE")
    ((id < 2)) || node=("${qemu[@]}" "target/$target/debug/quorate")
    "${node[@]}" node --config "$cluster/config/replica-$id.toml" 2>"$directory/log-$id" &
    pids[id]=$!
done

as_acme() { "$QUORATE" "$@" --config "$cluster/config/client-acme.toml" --timeout 5m; }
written=$(as_acme put acme/first 1 -o json | jq .seq)
is_stable() {
    for _ in {1..20}; do as_acme put acme/next 1; done
    { as_acme status -o json || true; } | jq --exit-status ".members[2].verified_checkpoint >= $written"
}
await "a stable checkpoint with the vote of the ARM replica" 900 is_stable
say "x86 and ARM have signed the same state"
