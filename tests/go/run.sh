#!/usr/bin/env bash
# Runs the Go tests against real clusters, with etcd as the control: Kubernetes' storage tests, histories under faults
# that Porcupine checks, the services Lock and Election, what an existing installation needs, and workloads of
# etcd's full size.
#
# Usage: tests/go/run.sh [--short | --timing] [OPTION...]
#
# --short records two short histories. It leaves out the full-size workloads, Kubernetes, whose packages take minutes to
# compile, and the test that measures CPU time. --timing runs only that test, which needs the machine to itself.
# Other options go to `go test`, e.g. -run TestLock/gateway.
#
# Needs Go, but not root. Environment: QUORATE (the binary; built if not given), ETCD (another etcd).
set -euo pipefail
QUORATE=${QUORATE:+$(realpath "$QUORATE")}
cd "$(dirname "$0")/../.."
. tests/go/tools.sh

if [[ -z $QUORATE ]]; then
    cargo build --quiet --release --bin quorate
    QUORATE=$(realpath "${CARGO_TARGET_DIR:-target}/release/quorate")
fi
export QUORATE

# Go's cache of results does not know the binaries. The parallel tests mostly wait. Without -v, Go hides its skips.
go_test() { run_go test -v -vet=off -count=1 -parallel=32 -timeout=1h "$@" | sed -uE '/^=== (RUN|PAUSE|CONT)/d'; }
packages=(./example ./linearizability ./locks ./installation)
timing=TestStrangerThatKeepsReconnectingGetsASmallShare
grep -q "^func $timing(" tests/go/installation/*.go || { echo "there is no test $timing; correct its name in $0" >&2; exit 1; }

case ${1:-} in
    --timing)
        go_test ./installation -run $timing "${@:2}"
        ;;
    --short)
        provide_etcd
        go_test "${packages[@]}" -short -skip $timing "${@:2}"
        printf 'SKIPPED %s\n' "long Go tests" "storage tests of Kubernetes"
        ;;
    *)
        provide_etcd
        go_test "${packages[@]}" -skip $timing "$@"
        # These run alone. The largest operations must not cost a view, and Kubernetes' tests wait only 150 ms for an event.
        go_test ./limits "$@"
        go_test ./kubernetes "$@"
        [[ $* == *-run* ]] || go_test ./installation -run $timing "$@"
        ;;
esac
