# How .ci/run starts its parts, and collects their results.

logs=$(mktemp -d)
declare -A running
trap 'for pid in "${running[@]}"; do kill -- "-$pid" 2>/dev/null || true; done; rm -rf "$logs"' EXIT
trap 'exit 130' INT TERM

step() { echo "==== $SECONDS s: $1"; }
fail() { echo "$1" >&2; exit 1; }

usage() {
    sed -n 's/^# Usage/usage/p' .ci/run
    awk -F '[(][)] [{] # ' 'sub(/^part_/, "") { printf "  %-14s%s\n", $1, $2 }' .ci/run
}

read_arguments() {
    local argument
    requires_advisories=false
    parts=()
    for argument; do
        case $argument in
            --help) usage; exit ;;
            --require-advisories) requires_advisories=true ;;
            *)
                declare -F "part_$argument" >/dev/null || { echo "there is no part $argument" >&2; usage >&2; exit 2; }
                parts+=("part_$argument")
                ;;
        esac
    done
}

# Runs a function in the background, in a process group of its own. A second argument names a function to run first.
start() {
    : >"$logs/$1.log"
    set -m
    { "${2:-true}"; "$1"; } </dev/null >>"$logs/$1.log" 2>&1 &
    set +m
    running[$1]=$!
}

start_idle() {
    local name
    for name; do start "$name" lower_priority; done
}

# Never in a session of its own (setsid): Linux shares the cores equally between sessions.
lower_priority() { chrt --idle --pid 0 $BASHPID 2>/dev/null || renice -n 19 -p $BASHPID >/dev/null; }

# Shows the output of each function until it ends. Fails if it did, or if it has skipped what it must not.
finish() {
    local name
    for name; do
        step "${name#part_}"
        tail --lines +1 --follow --sleep-interval 0.05 --pid "${running[$name]}" "$logs/$name.log"
        if ! wait "${running[$name]}" || ! .ci/list-skips "$logs/$name.log" >/dev/null; then
            [[ $name == part_* ]] || fail "$name FAILED"
            fail "${name#part_} FAILED; repeat it with: .ci/run ${name#part_}"
        fi
        unset "running[$name]"
    done
}

run() {
    local name
    for name; do
        start "$name"
        finish "$name"
    done
}

# Runs each of these functions, unless an earlier part has done so.
need() {
    local name
    for name; do
        [[ -e $logs/$name.done ]] || "$name"
        touch "$logs/$name.done"
    done
}

skip() { printf 'SKIPPED %s\n' "$@" >>"$logs/skips.log"; }

# The Rust tests in .ci/skips. Only their names have "::".
skipped_tests() { grep -oE '^\w+(::\w+)+' .ci/skips; }
ignored_tests() { "$@" --quiet -- --ignored --list | sed -n 's/: test$//p'; }
# With --package, cargo would choose other features, and compile again.
ignored_tests_of_storage() {
    cargo test --lib -- --ignored --list 2>&1 | sed -n '/deps.quorate_storage-/,/benchmarks$/s/: test$//p'
}
as_skips() { sed -n 's/^./--skip=&/p'; }

# The full names of the tests that .ci/timing-tests selects. A line that selects none would let a renamed test run
# beside the others.
timing_tests() {
    local all name
    all=$(ignored_tests release_test --test cluster) || return
    for name in $(grep '^\w' .ci/timing-tests); do
        grep -F "$name" <<<"$all" || fail "no ignored cluster test matches $name; correct .ci/timing-tests"
    done
}

# A number that depends only on the sources of a package and of our crates below it, whether committed or not.
hash_of_code() {
    local directories hash
    directories=$(cargo tree --quiet --package "$1" --edges normal --prefix none | grep -oP "\(\Q$(pwd -P)/\E\K[^)]+") || return
    hash=$(find $directories -name '*.rs' ! -name tests.rs ! -path '*/tests/*' | LC_ALL=C sort -u | xargs cat | sha256sum) || return
    echo $((16#${hash:0:8}))
}
