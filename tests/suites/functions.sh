# shellcheck shell=bash
# Each script in table.toml runs after this file.
set -euo pipefail
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 PYTHONDONTWRITEBYTECODE=1
# By default, pytest only counts its skips.
export PYTEST_ADDOPTS=-ra
export ETCD_CLIENTS=$PWD/target/etcd-clients
# The tutorial uses the etcdctl that the comparison with etcd builds.
export PATH="$PWD/target/go/bin:$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools/deny/bin:$PWD/target/tools/book/bin:/usr/local/go/bin"
# Cargo has set this for xtask, but our users' processes have the default stack.
unset RUST_MIN_STACK

fail() { echo "$1" >&2; exit 1; }
from_debian() { apt-get update -q && apt-get install -qy "$@"; }
from_conda() { micromamba create --quiet --yes --prefix "$PWD/target/tools/$1" --channel conda-forge "${@:2}"; }
has_packaging() { PATH=$PWD/target/tools/packaging/bin:$PATH:/usr/sbin hash "$@"; }

# No request passes through these: the command line, the operators' tools, and the tests' own code. So optimizing
# them would only take time.
UNOPTIMIZED=(
    quorate clap_builder clap_complete clap_mangen indicatif
    quorate-admin quorate-console quorate-diagram
    quorate-protocol-tests similar snapbox
)

# With the same packages in each call, they share one build.
release_test() {
    local package levels=()
    for package in "${UNOPTIMIZED[@]}"; do levels+=(--config "profile.release.package.$package.opt-level=0"); done
    cargo test --release --package quorate --package quorate-sim --package quorate-storage "${levels[@]}" "$@"
}

# The Rust tests in the file `skips`. Only their names have "::".
skipped_tests() { grep -oE '^\w+(::\w+)+' tests/suites/skips; }
ignored_tests() { "$@" --quiet -- --ignored --list | sed -n 's/: test$//p'; }
# With --package, cargo would choose other features, and compile again.
ignored_tests_of_storage() {
    cargo test --lib -- --ignored --list 2>&1 | sed -n '/deps.quorate_storage-/,/benchmarks$/s/: test$//p'
}
as_skips() { sed -n 's/^./--skip=&/p'; }

# The full names of the tests that the file `timing-tests` selects. A line that selects none would let a renamed test
# run beside the others.
timing_tests() {
    local all name
    all=$(ignored_tests release_test --test cluster) || return
    for name in $(grep '^\w' tests/suites/timing-tests); do
        grep -F "$name" <<<"$all" || fail "no ignored cluster test matches $name; correct tests/suites/timing-tests"
    done
}

# A number that depends only on the sources of a package and of our crates below it, whether committed or not.
hash_of_code() {
    local directories hash
    directories=$(cargo tree --quiet --package "$1" --edges normal --prefix none | grep -oP "\(\Q$(pwd -P)/\E\K[^)]+") || return
    hash=$(find $directories -name '*.rs' ! -name tests.rs ! -path '*/tests/*' | LC_ALL=C sort -u | xargs cat | sha256sum) || return
    echo $((16#${hash:0:8}))
}

# Only a change of the code draws new random cases, so another commit can neither cause a failure nor hide it.
seed_property_tests() {
    PROPTEST_RNG_SEED=$(hash_of_code quorate)
    export PROPTEST_RNG_SEED
    echo "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
}

# Builds the binary as `cargo build --release` does for our users.
use_optimized_binary() {
    cargo build --quiet --release --locked --package quorate
    export QUORATE=$PWD/target/release/quorate
}

# For the page of evidence. These print a name with the number of lines in $log that match, or with each match, which xtask
# adds up. Without a match they fail, because the output must have changed.
# shellcheck disable=SC2154
count() { grep -cP "$2" "$log" | sed "s/^/$1 /"; }
sum() { grep -oP "$2" "$log" | sed "s/^/$1 /"; }

count_mutants() {
    awk '/^total / { print "mutants " $2 "\ncaught " $3 + $4 "\nsurvivors " $5 + $6 }
        /^src\/[^ ]*$/ { place = $0; getline; sub(/^ */, ""); print "- `" place "`: `` " $0 " ``" }' "$log"
}
