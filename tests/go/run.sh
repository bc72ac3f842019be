#!/usr/bin/env bash
# Runs the Go tests against real clusters, with etcd as the control: Kubernetes' storage tests, histories under faults
# that Porcupine checks, and the services Lock and Election.
#
# Usage: tests/go/run.sh [--short] [OPTION...]
#
# --short records two short histories, and leaves out Kubernetes, whose packages take minutes to compile. Other options
# go to `go test`, e.g. -v -run TestLock/gateway.
#
# Needs Go, but not root. Environment: QUORATE (the binary; built if not given), ETCD (another etcd).
set -euo pipefail
QUORATE=${QUORATE:+$(realpath "$QUORATE")}
cd "$(dirname "$0")/../.."
. tests/go/tools.sh

selection=(./linearizability ./locks ./kubernetes)
if [[ ${1:-} == --short ]]; then
    selection=(./linearizability ./locks -short)
    shift
fi
if [[ -z $QUORATE ]]; then
    cargo build --quiet --bin quorate
    QUORATE=$(realpath "${CARGO_TARGET_DIR:-target}/debug/quorate")
fi
export QUORATE
provide_etcd
# Go's cache of results does not know the binaries. The parallel tests mostly wait.
run_go test -vet=off -count=1 -parallel=32 -timeout=1h "${selection[@]}" "$@"
