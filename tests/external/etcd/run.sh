#!/usr/bin/env bash
# Compares a gateway in front of a new cluster with a real etcd: etcdctl, random requests, and programs with
# the clients for Go, Node.js and Python must have the same answers, errors and events.
#
# Then sends the gateway malformed and excessive requests, tries its TLS, logs in with the clients for Go, Python,
# Node.js and Java, and runs socket.sh and import.sh.
#
# Usage: tests/external/etcd/run.sh [--without-import] [requests [seed]]
#        tests/external/etcd/run.sh --install      only builds etcd, and installs the clients
#
# By environment: QUORATE (the program; built if not given), ETCD (another etcd), BASE_PORT (24100), KEYS (20000)
# that a client tries to delete at once, RUST_CLIENT=0.21.1 to run the tests of this version of the crate
# etcd-client, too; ETCD_CLIENTS, an absolute path in which the clients are kept for later runs.
#
# Needs Go, and builds etcd and etcdctl in the version of tests/go/go.mod. Installs openssl, curl, jq, acl and Maven where they are
# missing, which takes root, and the other clients into a temporary directory. Ends only what it started.
set -euo pipefail
cd "$(dirname "$0")/../../.."

with_import=true
if [[ ${1:-} == --without-import ]]; then
    with_import=false
    shift
fi
requests=${1:-5000}
seed=${2:-$RANDOM}
directory=$(mktemp -d)
clients=${ETCD_CLIENTS:-$directory}
. tests/external/support.sh
trap 'end_all; rm -rf "$directory"' EXIT
trap 'exit 130' INT TERM

install() {
    local packages=()
    command -v openssl >/dev/null || packages+=(openssl)
    command -v curl >/dev/null || packages+=(curl)
    command -v setfacl >/dev/null || packages+=(acl)
    command -v jq >/dev/null || packages+=(jq)
    command -v mvn >/dev/null || packages+=(maven default-jdk-headless)
    if ((${#packages[@]})); then
        apt-get update -qq &&
            DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null ||
            return
    fi
    mkdir -p "$clients/js" && cp tests/external/etcd/clients/*.mjs "$clients/js" || return
    [[ ! -e $clients/installed ]] || return 0
    # The generated code of the Python package etcd3 needs an old protobuf.
    (cd "$clients/js" && npm install --prefix . --silent --no-audit --no-fund etcd3 >/dev/null) &&
        pip install --quiet --root-user-action ignore --upgrade --target "$clients/py" etcd3gw etcd3 'protobuf<3.21' &&
        mvn --quiet --batch-mode --file tests/external/etcd/clients/java/pom.xml dependency:copy-dependencies \
            -DoutputDirectory="$clients/java" &&
        touch "$clients/installed"
}
install || { echo "cannot install openssl, curl, jq or the clients for Node.js, Python and Java" >&2; exit 1; }
provide_etcd
provide_etcdctl
run_go build -o "$go_binaries/" ./same ./client
[[ $requests != --install ]] || exit 0
if [[ -z ${QUORATE:-} ]]; then
    cargo build --quiet --bin quorate
    QUORATE=${CARGO_TARGET_DIR:-target}/debug/quorate
fi
provide_quorate

etcd="127.0.0.1:$((base_port + 10))"
gateway="127.0.0.1:$((base_port + 12))"
start_etcd "http://$etcd"

start_cluster main
config=$(printed main .config)
# The gateway has a process of its own, because hostile.py measures its memory.
"$QUORATE" gateway --config "$config" --listen "$gateway" \
    >"$directory/gateway.log" 2>&1 &
pids[11]=$!
await "etcd serves" 30 etcdctl --endpoints "$etcd" endpoint health
await "the gateway serves" 30 etcdctl --endpoints "$gateway" endpoint health

# Runs a program against both servers, and requires the same output: its name, the program.
compare() {
    local name=$1 server
    shift
    for server in etcd gateway; do
        mkdir -p "$directory/$name-$server"
        timeout 120 "$@" "${!server}" "$directory/$name-$server" >"$directory/$name-$server.txt" 2>&1 ||
            { cat "$directory/$name-$server.txt" >&2; fail "$name failed with $server"; }
    done
    diff "$directory/$name-etcd.txt" "$directory/$name-gateway.txt" || fail "$name: different output"
    say "$name: the same output ($(wc -l <"$directory/$name-etcd.txt") lines)"
}

compare etcdctl tests/external/etcd/clients/etcdctl.sh
say "random requests with seed $seed"
"$go_binaries/same" -etcd "$etcd" -gateway "$gateway" -seed "$seed" -requests "$requests" ||
    fail "random requests: different answers, at a load of $(</proc/loadavg). The gateway: $(tail "$directory/gateway.log")"
compare go "$go_binaries/client"
compare node node "$clients/js/client.mjs"
PYTHONPATH=$clients/py compare python python3 tests/external/etcd/clients/client.py
PYTHONPATH=$clients/py compare endpoints python3 tests/external/etcd/clients/endpoints.py

python3 tests/external/etcd/clients/hostile.py "$gateway" "${pids[11]}" "${KEYS:-20000}"

# A gateway with TLS serves exactly the clients that have a certificate of its authority.
for authority in ca other; do
    certify "$authority"
    certify "of-$authority" -CA "$directory/$authority.crt" -CAkey "$directory/$authority.key" \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost
done
secure="127.0.0.1:$((base_port + 13))"
"$QUORATE" gateway --config "$config" --listen "$secure" --tls-client-ca "$directory/ca.crt" \
    --tls-cert "$directory/of-ca.crt" --tls-key "$directory/of-ca.key" >"$directory/log-secure" 2>&1 &
pids[13]=$!
tls=(--cacert "$directory/ca.crt" --cert "$directory/of-ca.crt" --key "$directory/of-ca.key")
await "the gateway serves with TLS" 30 etcdctl --endpoints "https://$secure" "${tls[@]}" put tls works
health() { curl --fail --silent --noproxy '*' --output /dev/null "${@:2}" "$1://$secure/health"; }
await "the gateway serves HTTP with TLS" 30 health https "${tls[@]}"
! health https --cacert "$directory/ca.crt" || fail "a client without a certificate is served"
! health https "${tls[@]/of-ca/of-other}" || fail "a client of another authority is served"
! health http || fail "a client without TLS is served"
health https "${tls[@]}" --tls-max 1.2 || fail "a client with TLS 1.2 is not served"
say "TLS: only certified clients are served"

# Before version 3.2, OpenSSL issues X.509 v1 unless it is given an extension. Many guides for etcd give none.
openssl req -new -key "$directory/of-ca.key" -subj /CN=old |
    openssl x509 -req -CA "$directory/ca.crt" -CAkey "$directory/ca.key" -out "$directory/old.crt" 2>/dev/null
if [[ $(openssl x509 -in "$directory/old.crt" -noout -text) == *"Version: 1 "* ]]; then
    ! health https "${tls[@]/of-ca.crt/old.crt}" || fail "an X.509 v1 certificate is accepted, and the docs say otherwise"
    await "the gateway explains X.509 v1" 30 grep -q "not X.509 v3" "$directory/log-secure"
    say "TLS: the log explains an X.509 v1 certificate"
else
    echo "SKIPPED X.509 version 1: this OpenSSL creates no such certificate"
fi

# With passwords, the gateway's own certificate is enough.
guarded="localhost:$((base_port + 14))"
"$QUORATE" user add app --users "$directory/users" <<<"correct horse" >/dev/null
"$QUORATE" gateway --config "$config" --listen "$guarded" --users "$directory/users" \
    --tls-cert "$directory/of-ca.crt" --tls-key "$directory/of-ca.key" >"$directory/log-guarded" 2>&1 &
pids[14]=$!
await "the gateway serves with passwords" 30 grep -q "^Serving" "$directory/log-guarded"
log_in() { timeout 120 tests/external/etcd/clients/login.sh "$clients" "$1" "$guarded" "$directory/ca.crt" "$2"; }
for language in go python node java; do
    [[ $(log_in "$language" "correct horse" 2>"$directory/log-login") == works ]] ||
        fail "$language cannot log in: $(cat "$directory/log-login")"
    ! log_in "$language" wrong >"$directory/log-login" 2>&1 || fail "$language is served with a wrong password"
    grep -q "authentication failed" "$directory/log-login" || fail "$language: $(cat "$directory/log-login")"
    say "$language logs in over TLS, and is refused with a wrong password"
done

grep -q "every user of this host" "$directory/gateway.log" || fail "an open gateway does not say who can use it"
! grep "every user of this host" "$directory"/log-{secure,guarded} || fail "a protected gateway calls itself open"
if ((EUID == 0)); then
    QUORATE=$QUORATE tests/external/etcd/socket.sh "$clients"
else
    echo "SKIPPED socket.sh: it needs root, to act as other users"
fi

if $with_import; then
    QUORATE=$QUORATE BASE_PORT=$((base_port + 30)) tests/external/etcd/import.sh
fi

# test_cluster needs several etcd servers. The gateway does not offer the calls of the other skipped tests.
if [[ -n ${RUST_CLIENT:-} ]]; then
    cargo new --quiet --vcs none "$directory/rust"
    (cd "$directory/rust" && cargo add --quiet "etcd-client@=$RUST_CLIENT" && cargo fetch --quiet)
    cp -r "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"etcd-client-$RUST_CLIENT" "$directory/etcd-client"
    cd "$directory/etcd-client"
    sed -i "s/localhost:2379/$gateway/" tests/*.rs
    skipped=(test_cluster auth hash move_leader role snapshot user)
    cargo test --tests -- --test-threads 1 --include-ignored "${skipped[@]/#/--skip=}"
fi
require_verdicts
