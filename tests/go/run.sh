#!/usr/bin/env bash
# Runs the Go tests against real clusters, with etcd as the control: Kubernetes' storage tests, histories under faults
# that Porcupine checks, the services Lock and Election, what an existing installation needs, and workloads of
# etcd's full size.
#
# Usage: tests/go/run.sh [--short] [OPTION...]
#
# --short records two short histories, and leaves out the full-size workloads, the 128 gateways, and Kubernetes, whose
# packages take minutes to compile. Other options go to `go test`, e.g. -v -run TestLock/gateway.
#
# Needs Go, but not root. Environment: QUORATE (the binary; built if not given), ETCD (another etcd).
set -euo pipefail
QUORATE=${QUORATE:+$(realpath "$QUORATE")}
cd "$(dirname "$0")/../.."
. tests/go/tools.sh

selection=(./example ./linearizability ./locks ./installation ./limits)
is_short=false
if [[ ${1:-} == --short ]]; then
    is_short=true
    selection=(./example ./linearizability ./locks ./installation -short)
    shift
fi
if [[ -z $QUORATE ]]; then
    cargo build --quiet --release --bin quorate
    QUORATE=$(realpath "${CARGO_TARGET_DIR:-target}/release/quorate")
fi
export QUORATE
provide_etcd
# Go's cache of results does not know the binaries. The parallel tests mostly wait.
run_go test -vet=off -count=1 -parallel=32 -timeout=1h "${selection[@]}" "$@"
if ! $is_short; then
    # These run alone. Kubernetes' tests wait only 150 ms for an event, and those of growth compare CPU times.
    run_go test -vet=off -count=1 -parallel=32 -timeout=1h ./kubernetes "$@"
    run_go test -vet=off -count=1 -timeout=1h ./growth "$@"
fi
