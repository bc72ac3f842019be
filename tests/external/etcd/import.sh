#!/usr/bin/env bash
# Tests `quorate import` with a real etcd that requires TLS, client certificates and later a password.
# etcdctl reads both stores, so the result does not depend on the import's own comparison.
#
# Usage: tests/external/etcd/import.sh [KEYS]
#
# KEYS: the number of keys of 1 KiB (600). The script prints how long their import takes.
# Needs Go, curl, jq and openssl. Environment: QUORATE (the binary; built if not given), ETCD (another etcd),
# BASE_PORT (24100). Stops only what it started.
set -euo pipefail
cd "$(dirname "$0")/../../.."

keys=${1:-600}
directory=$(mktemp -d)
. tests/external/support.sh
trap 'end_all; rm -rf "$directory"' EXIT
trap 'exit 130' INT TERM

url="https://127.0.0.1:$((base_port + 10))"
tls=(--cacert "$directory/ca.crt" --cert "$directory/etcd.crt" --key "$directory/etcd.key")

old() { etcdctl --endpoints "$url" "${tls[@]}" --command-timeout 60s "$@"; }
new() { etcdctl --endpoints "$gateway" --command-timeout 60s "$@"; }
import() { "$QUORATE" import --from-etcd "$url" "${tls[@]/#--/--etcd-}" "$@"; }
field() { sed -n "s/^\"$1\" : //p"; }
revision() { "$1" get none -w fields | field Revision; }
grant() { old lease grant "$1" | cut -d ' ' -f 2; }
has() { [[ $(new get "$1" --print-value-only) == "$2" ]]; }
lacks_lease() { new lease timetolive "$1" | grep -q expired; }

# etcdctl cannot choose the ID of a lease: the URL of a store, the ID, the TTL.
grant_id() { curl --fail --silent --show-error --noproxy '*' "${tls[@]}" "$1/v3/lease/grant" -d "{\"ID\":$2,\"TTL\":$3}" >/dev/null; }

# Requires the exit code and a part of the output of a command: the code, a pattern, the command.
expect() {
    local expected=$1 pattern=$2 code=0
    shift 2
    "$@" >"$directory/output" 2>&1 || code=$?
    ((code == expected)) && grep -q -- "$pattern" "$directory/output" ||
        { cut -c 1-300 "$directory/output" >&2; fail "$*: exit code $code; expected $expected and '$pattern'"; }
}

# The keys, values, order of creation and leases of a store, except the bulk of a large run: old or new.
content() {
    { "$1" get --from-key c -w fields && "$1" get bulk/ bulk/00001000 -w fields; } |
        grep -E '^"(Key|Value|Lease)"'
    "$1" get --from-key c --keys-only --sort-by CREATE
    "$1" lease list | sort
}

require_equal() {
    content old >"$directory/old"
    content new >"$directory/new"
    cmp "$directory/old" "$directory/new" || fail "$1: the stores differ"
}

# Starts an import in the background: its options.
start_import() {
    rm -f "$directory/log-import"
    "$QUORATE" import --from-etcd "$url" "${tls[@]/#--/--etcd-}" "$@" >"$directory/log-import" 2>&1 &
    pids[13]=$!
}

follow() {
    start_import --follow "$@"
    await "the import follows" 600 grep -q '^Following' "$directory/log-import"
}

# Sends it SIGTERM, and returns its exit code.
stop_import() {
    local pid=${pids[13]} code=0
    unset 'pids[13]'
    kill -TERM "$pid" 2>/dev/null || true
    wait "$pid" || code=$?
    cat "$directory/log-import"
    return "$code"
}

etcd_listens() { (: <>"/dev/tcp/127.0.0.1/$((base_port + 10))"); }

start_tls_etcd() {
    start_etcd "$url" --cert-file "$directory/etcd.crt" --key-file "$directory/etcd.key" --client-cert-auth \
        --trusted-ca-file "$directory/ca.crt" --max-txn-ops 1000 --max-request-bytes 2000000 --bcrypt-cost 4 --quota-backend-bytes 8000000000 \
        --heartbeat-interval 20 --election-timeout 200 "$@"
    # etcdctl waits a second after a refused connection.
    await "etcd listens" 60 etcd_listens
    await "etcd serves" 60 old endpoint health
}

fill() {
    local value first
    value=$(printf '%01024d' 0)
    for ((first = 0; first < keys; first += 1000)); do
        { echo && seq -f "put bulk/%08.0f $value" "$first" "$((first + 999 < keys ? first + 999 : keys - 1))" &&
            printf '\n\n'; } | old txn >/dev/null
    done
    lease=$(grant 600) unused=$(grant 604800)
    old put leased 1 --lease "$lease" >/dev/null
    printf '\0\xff' | old put $'\xffbinary' >/dev/null
    old put empty '' >/dev/null
}

test_mistakes() {
    local long
    expect 2 'add --etcd-cacert' "$QUORATE" import --from-etcd "$url"
    expect 3 'UnknownIssuer' "$QUORATE" import --from-etcd "$url" --etcd-cacert "$directory/other.crt"
    expect 3 'does not answer' "$QUORATE" import --from-etcd "$url" --etcd-cacert "$directory/ca.crt"
    expect 2 '"...@host"' "$QUORATE" import --from-etcd https://root:secret@host
    expect 2 'without TLS' "$QUORATE" import --from-etcd "${url#https://}" --etcd-user root:secret
    expect 1 "$((1 << 50))" import --prefix none --revision-margin "$((1 << 53))"
    long=x$(printf '%04096d' 0)
    head -c 1600000 /dev/zero | old put x-large >/dev/null
    old put "$long" 1 >/dev/null
    expect 1 'value of "x-large" has 1600000 bytes' import --prefix x
    grep -q "has 4097 bytes" "$directory/output" || fail "not all problems were reported"
    old del x-large >/dev/null
    old del "$long" >/dev/null
    as_admins main policy set x/ write-once >/dev/null
    old put x/protected 1 >/dev/null
    expect 1 '"x/protected", which is under a policy' import
    old del x/protected >/dev/null
    old put /quorate/consent/1 fake >/dev/null
    expect 1 '"/quorate/consent/1" is under /quorate/consent/' import
    old del /quorate/consent/1 >/dev/null
    expect 0 "to add: $((keys + 3))," import --dry-run
    (($(revision new) == 1)) || fail "a refused import or a dry run has written"
}

test_copy() {
    local began=${EPOCHREALTIME/./}
    expect 0 'the stores are equal' import
    grep -q 'can renew the imported leases' "$directory/output" || fail "the rights for leases were not named"
    say "$keys keys were checked, copied and compared in $(((${EPOCHREALTIME/./} - began) / 1000)) ms"
    require_equal "the first import"
    expect 0 'TTL(604800s)' new lease timetolive "$unused"
    (($(revision new) > $(revision old) + 1000000000)) || fail "the revision was not raised"
    expect 5 'compacted' timeout 60 etcdctl --endpoints "$gateway" watch leased --rev "$(($(revision old) + 1))"
}

test_repetition() {
    new del --range bulk/00000100 bulk/00000300 >/dev/null
    # All keys that etcd created later are created again, to keep the order.
    expect 0 'Wrote [0-9]* keys and deleted 0' import
    require_equal "the import of missing keys"
    new put own data >/dev/null
    old put leased 1 >/dev/null
    expect 1 'add --overwrite to replace 1 key and delete 1' import
    has own data || fail "a refused import has deleted a key"
    start_import --overwrite
    await "the import has begun" 600 grep -q 'to add' "$directory/log-import"
    stop_import >/dev/null || (($? == 8)) || fail "the interrupted import has another exit code"
    expect 0 '"is_equal":true' import --overwrite -o json
    require_equal "the repeated import"
}

# Whether the remaining time of a lease has risen since the last call.
was_renewed() {
    local before=$remaining
    remaining=$("$QUORATE" lease show "$1" -o json | sed 's/.*"remaining_ms":\([0-9]*\).*/\1/')
    ((remaining > before))
}

# Creates a key of etcd again, with the same value.
requeue() { old del "$1" >/dev/null && old put "$1" 1 >/dev/null; }

test_following() {
    local short remaining=9999
    follow
    short=$(grant 5)
    etcdctl --endpoints "$url" "${tls[@]}" lease keep-alive "$short" >/dev/null 2>&1 &
    pids[14]=$!
    old del empty >/dev/null
    old put zebra 1 >/dev/null
    old put mango 1 >/dev/null
    await "a queue arrives" 60 has mango 1
    requeue zebra
    old put later 1 --lease "$short" >/dev/null
    old lease revoke "$unused" >/dev/null
    await "a change arrives" 60 has later 1
    await "a revocation arrives" 60 lacks_lease "$unused"
    await "the import renews a lease" 60 was_renewed "$short"
    end 14 KILL
    old lease revoke "$short" >/dev/null 2>&1 || true
    await "a revocation deletes its keys" 60 lacks_lease "$short"
    # The import's watch breaks, and the revisions that it needs next are compacted.
    kill -STOP "${pids[13]}"
    end 10 KILL
    start_tls_etcd
    old del leased >/dev/null
    requeue mango
    old put missed 1 >/dev/null
    old compact "$(revision old)" >/dev/null
    kill -CONT "${pids[13]}"
    await "a compacted change arrives" 600 has missed 1
    old put last 1 >/dev/null
    expect 0 'the stores are equal' stop_import
    require_equal "following"
}

# Applications start too early, with the import's own client: a command for the store.
write_during_import() {
    follow --overwrite --prefix early/
    new put outside 1 >/dev/null
    old put early/signal "$1" >/dev/null
    await "the import accepts a change of another key" 60 has early/signal "$1"
    new "$@" >/dev/null
    expect 4 "another client changed \"$2\"" stop_import
}

test_early_applications() {
    old put early/key etcd >/dev/null
    write_during_import put early/key newer
    has early/key newer || fail "the import has reverted a write"
    write_during_import del early/key
    has early/key '' || fail "the import has reverted a deletion"
}

# Whether an import fails because of a write to etcd while it ran.
notices_late_write() { import --prefix late --overwrite; (($? == 4)); }

test_late_application() {
    old put late 0 >/dev/null
    while [[ -d $directory && ! -e $directory/stop ]]; do old put late "$EPOCHREALTIME" >/dev/null; done &
    pids[14]=$!
    await "an import fails while etcd's client writes" 120 notices_late_write
    touch "$directory/stop"
    wait "${pids[14]}"
    unset 'pids[14]'
}

test_foreign_lease() {
    grant_id "http://$gateway" 7 3600
    new put foreign 1 --lease 7 >/dev/null
    follow --prefix clash/
    grant_id "$url" 7 3600
    old put clash/key 1 --lease 7 >/dev/null
    expect 1 'another lease with the ID 7' stop_import
    expect 1 'Problem: .* another lease with the ID 7' import --prefix clash/ --overwrite
    has foreign 1 && has clash/key '' || fail "the import has used another application's lease"
}

test_lease_of_two_prefixes() {
    local shared
    shared=$(grant 3600)
    old put one/key 1 --lease "$shared" >/dev/null
    old put two/key 1 --lease "$shared" >/dev/null
    expect 0 'the stores are equal' import --prefix one/
    follow --prefix two/
    old lease revoke "$shared" >/dev/null
    expect 0 'the stores are equal' stop_import
    has one/key 1 && has two/key '' || fail "a revocation must delete only the keys with the prefix"
}

# Replaces lease 8 and its key in etcd: the new TTL.
grant_again() {
    old lease revoke 8 >/dev/null
    grant_id "$url" 8 "$1"
    old put again/key 1 --lease 8 >/dev/null
}

test_lease_granted_again() {
    grant_id "$url" 8 600
    old put again/key 1 --lease 8 >/dev/null
    follow --prefix again/
    kill -STOP "${pids[13]}"
    grant_again 700
    kill -CONT "${pids[13]}"
    expect 0 'the stores are equal' stop_import
    expect 0 'TTL(700s).*again/key' new lease timetolive 8 --keys
    grant_again 800
    expect 1 'different TTL: lease 8' import --prefix again/
    expect 0 'the stores are equal' import --prefix again/ --overwrite
    expect 0 'TTL(800s).*again/key' new lease timetolive 8 --keys
}

# The import cannot tell a revocation from an expiry, and revocations keep pace with a slow machine.
test_expiring_leases() {
    local id
    for id in {100..199}; do grant_id "$url" "$((16#$id))" 3600; done
    { echo && for id in {100..199}; do echo "put session/$id 1 --lease $id"; done && printf '\n\n'; } | old txn >/dev/null
    for id in {100..199}; do old lease revoke "$id" >/dev/null; done &
    pids[14]=$!
    while true; do
        expect 0 'the stores are equal' import --prefix session/ --overwrite
        kill -0 "${pids[14]}" 2>/dev/null || break
    done
    wait "${pids[14]}"
    unset 'pids[14]'
}

test_own_gateway() {
    local before
    before=$(revision new)
    expect 2 'a gateway of this cluster' "$QUORATE" import --from-etcd "http://$gateway"
    (($(revision new) == before)) || fail "an import from the store itself has written"
}

# etcd comes back without its data: the expected cause, the writes before the import reconnects, options of etcd.
replace_etcd() {
    local write
    old put kept/plain 1 >/dev/null
    old put kept/leased 1 --lease "$(grant 600)" >/dev/null
    follow --overwrite --prefix kept/
    kill -STOP "${pids[13]}"
    end 10 KILL
    rm -r "$directory/etcd"
    start_tls_etcd "${@:3}"
    for ((write = 0; write < $2; write++)); do old put kept/plain 2 >/dev/null; done
    kill -CONT "${pids[13]}"
    expect 4 "$1" stop_import
    has kept/plain 1 && has kept/leased 1 || fail "the import has copied from a replaced etcd"
}

test_replaced_etcd() {
    replace_etcd 'revision went back' 0
    replace_etcd 'data at revision 3 has changed' 3
    replace_etcd 'cluster ID has changed' 0 --initial-cluster-token other
}

test_password() {
    old user add root:secret
    old user grant-role root root
    old user add app:word
    old role add app
    old role grant-permission app read app/ --prefix
    old user grant-role app app
    old put app/1 1
    old auth enable
    expect 1 'authentication failed' import --etcd-user app:wrong
    expect 1 'permission denied' import --etcd-user app:word
    ETCDCTL_PASSWORD=word expect 0 'Wrote 1 key ' import --etcd-user app --prefix app/
    has app/1 1 && has last 1 || fail "an import of a prefix must change only its keys"
}

provide_quorate
provide_etcd
provide_etcdctl
certify ca
certify other
certify etcd -CA "$directory/ca.crt" -CAkey "$directory/ca.key" -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=IP:127.0.0.1
start_cluster main
gateway=$(printed main .gateway)
QUORATE_CONFIG=$(printed main .config)
export QUORATE_CONFIG
start_tls_etcd
fill
test_mistakes
test_copy
test_repetition
test_following
test_early_applications
test_late_application
test_foreign_lease
test_lease_of_two_prefixes
test_lease_granted_again
test_expiring_leases
test_own_gateway
test_replaced_etcd
test_password >/dev/null
require_verdicts
say "the import works"
