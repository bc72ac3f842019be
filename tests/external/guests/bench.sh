#!/usr/bin/env bash
# Compares 64 clients that transfer from one account of the bank with 64 that put keys, in alternating rounds.
#
# Usage: tests/external/guests/bench.sh [ROUNDS]    after build.sh and `cargo build --release`; uses ports 7400 to 7503
set -euo pipefail
root=$(realpath "$(dirname "$0")/../../..")
quorate=${QUORATE:-$root/target/release/quorate}
work=$(mktemp -d)
trap 'kill $(jobs -p); wait; rm -r "$work"' EXIT

"$quorate" init --dir "$work/cluster" --clients 64 --base-port 7400 >/dev/null
cd "$work/cluster"
for config in config/replica-*.toml; do
    "$quorate" node --config "$config" 2>/dev/null &
done
export QUORATE_CONFIG=config/client-0.toml
admin=(--admin-key=keys/admin-{bolt,acme,cora}.key)

# Only the client of a party may call a program, so all 64 clients of the benchmark use bolt's keys.
for id in $(seq 0 63); do
    cp config/client-bolt.toml "config/client-$id.toml"
done
{
    "$quorate" policy set bank/ program --code "$root/target/guests/bank-rust.wasm" --parties acme,bolt "${admin[@]}"
    "$quorate" client rights bolt --allow rw: "${admin[@]}"
    "$quorate" call bank/ 'issue bolt 1000000000' --config config/client-acme.toml
} >/dev/null

measure() { "$quorate" bench --dir . --clients 64 --duration 5s --warm-up 1s "$@"; }
for _ in $(seq "${1:-3}"); do
    measure --workload put
    measure --workload call --prefix bank/ --input 'transfer acme 1'
done
