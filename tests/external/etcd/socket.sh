#!/usr/bin/env bash
# Tries a gateway on a Unix socket with real clients, as other users, and after SIGKILL. Needs root.
#
# Usage: socket.sh CLIENTS      CLIENTS is where run.sh has installed them; it also runs this script
set -euo pipefail
cd "$(dirname "$0")/../../.."
clients=$1
directory=$(mktemp -d)
. tests/external/support.sh
trap 'end_all; rm -rf "$directory"' EXIT
trap 'exit 130' INT TERM
provide_etcdctl
provide_quorate
start_cluster main

# Only the socket's own mode keeps other users out, whatever the umask is.
chmod 755 "$directory"
socket=$directory/gateway.sock
gateway=("$QUORATE" gateway --config "$(printed main .config)")
export ETCDCTL_ENDPOINTS=unix://$socket
http=(curl --fail --silent --noproxy '*' --unix-socket "$socket")
start_gateway() {
    (umask 0 && exec "${gateway[@]}" --listen "unix:$socket" "$@") >"$directory/log-gateway" 2>&1 &
    pids[11]=$!
    await "the gateway serves" 30 "${http[@]}" http://any-name/readyz
}
stop_gateway() {
    kill "-$1" "${pids[11]}"
    wait "${pids[11]}" 2>/dev/null || true
}
refuses() {
    local reason=$1
    shift
    ! timeout 30 "${gateway[@]}" "$@" 2>"$directory/log-refusal" || fail "it starts with $*"
    grep -q "$reason" "$directory/log-refusal" || fail "$(cat "$directory/log-refusal")"
}
as_stranger() { setpriv --reuid 65534 --regid 65534 --clear-groups "$@"; }
as_member() { setpriv --reuid 65534 --regid 65534 --groups daemon "$@"; }
put=("${http[@]}" --output /dev/null http://localhost/v3/kv/put --data '{"key": "Y3VybA==", "value": "d29ya3M="}')

start_gateway
"${put[@]}"
[[ $(etcdctl get curl --print-value-only) == works ]] || fail "etcdctl does not read what curl has written"
etcdctl endpoint health --cluster
timeout 120 "$go_binaries/client" "unix://$socket" >/dev/null
timeout 120 node "$clients/js/client.mjs" "unix://$socket" >/dev/null
PYTHONPATH=$clients/py timeout 120 python3 tests/external/etcd/clients/unix.py "$socket"
say "socket: curl, etcdctl, Go, Node.js and Python are served, also at the endpoint in the list of members"

! as_stranger "${put[@]}" || fail "another user is served"
! as_member "${put[@]}" || fail "a group is served that was not named"
refuses "another process listens" --listen "unix:$socket"
"${put[@]}"

stop_gateway KILL
! as_stranger rm -f "$socket" 2>/dev/null || fail "another user can remove the socket"
! as_stranger flock "$socket.lock" true 2>/dev/null || fail "another user can keep the gateway from starting"
setfacl --default --modify user:65534:rwx "$directory" || echo "SKIPPED an inherited ACL: this file system has none"
start_gateway --socket-group daemon
as_member "${put[@]}" || fail "the group is not served"
! as_stranger "${put[@]}" || fail "a user outside the group is served"
stop_gateway TERM
[[ ! -e $socket ]] || fail "the socket stays after a stop"

install --directory --owner 65534 "$directory/foreign"
refuses "belongs to another user" --listen "unix:$directory/foreign/gateway.sock"
refuses "other users can write" --listen unix:/tmp/gateway.sock
refuses "there is no group" --listen "unix:$socket" --socket-group no-such-group
refuses "needs --listen unix:" --listen 127.0.0.1:0 --socket-group daemon
say "socket: other users can neither connect nor take it over, and it survives SIGKILL"

"$QUORATE" user add app --users "$directory/users" <<<"correct horse" >/dev/null
start_gateway --users "$directory/users"
! "${put[@]}" || fail "a client without a password is served"
etcdctl --user "app:correct horse" put password works >/dev/null
say "socket: passwords work"
require_verdicts
