#!/usr/bin/env bash
# Simulates until Ctrl-C or a failure. Each round runs 5,000 random seeds, then searches 5,000 directed
# schedules: each kind finds bugs that the other misses. Seeds begin at FIRST_SEED, by default a number
# from the clock. A failure prints the command that replays it; the exit code is the simulator's.
set -euo pipefail
cd "$(dirname "$0")/.."
cargo build --release --quiet
first=${FIRST_SEED:-$(($(date +%s) * 1000))}
runs=0
report() { echo "held: $runs random runs and $runs directed schedules, from seed $first on"; }
trap 'report; exit 0' INT TERM
while true; do
    begin=$((first + runs))
    target/release/quorate simulate --seeds "$begin..$((begin + 5000))" "$@"
    target/release/quorate simulate --seeds "$begin..$((begin + 10))" --search 500 "$@"
    runs=$((runs + 5000))
    report
done
