# The tools and builds that the parts of .ci/run need.

# Incremental builds only help those who build again.
[[ -z ${CI:-} ]] || export CARGO_INCREMENTAL=0
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 PYTHONDONTWRITEBYTECODE=1
# By default, pytest only counts its skips.
export PYTEST_ADDOPTS=-ra
export ETCD_CLIENTS=$PWD/target/etcd-clients
# The tutorial uses the etcdctl that the comparison with etcd builds.
export PATH="$PWD/target/go/bin:$PATH:${CARGO_HOME:-$HOME/.cargo}/bin:$PWD/target/tools/bin:$PWD/target/tools/book/bin:/usr/local/go/bin"

system_tools() {
    command -v cargo >/dev/null || fail "needs Rust: https://rustup.rs"
    command -v go >/dev/null || fail "needs Go 1.26 or later: https://go.dev/dl"
    command -v cc >/dev/null || from_debian gcc
    command -v ssh-agent >/dev/null || from_debian openssh-client
    command -v curl >/dev/null || from_debian curl
    command -v jq >/dev/null || from_debian jq
    python3 -c 'import ensurepip' 2>/dev/null || from_debian python3-venv
}

from_debian() { apt-get update -q && apt-get install -qy "$1"; }

lint_tools() {
    cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
    cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
    if ! command -v cargo-deny >/dev/null && command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$PWD/target/tools" --channel conda-forge cargo-deny=0.19 || true
    fi
    # A debug build, because it runs once and briefly.
    command -v cargo-deny >/dev/null || cargo install --quiet --locked --debug cargo-deny@0.22.2
    if ! command -v mdbook >/dev/null && command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$PWD/target/tools/book" --channel conda-forge mdbook=0.5 || true
    fi
    command -v mdbook >/dev/null || cargo install --quiet --locked --debug mdbook@0.5.4
}

etcd_tools() { tests/external/etcd/run.sh --install; }

# Each part installs its own tools. But side by side, they would compete for apt's lock.
install_all_tools() {
    tests/external/browser/run.sh --install
    need etcd_tools lint_tools
    tests/external/operators/run.sh --install
}

debug_build() { cargo test --no-run; }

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

release_build() { release_test --quiet --no-run --lib --bins --test simulation --test cluster; }

# A release build has its own lock of cargo, so the other tests do not wait for it.
build_for_later() { need release_build; }
