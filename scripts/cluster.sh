#!/usr/bin/env bash
# Runs a cluster of four replicas from this checkout, each in a process of its own.
#
# This script only calls the real commands, and prints them. On real hosts, each party creates its own keys and runs
# one of these replicas: see docs/guides/founding.md.
#
# It also runs on macOS, so it needs only bash 3.2, and no GNU tools.
set -euo pipefail

usage() {
    cat <<'END'
Usage: scripts/cluster.sh COMMAND

  start                    start the replicas that do not run; the first start creates keys/ and config/
  status                   show the processes, and the health of the cluster
  stop [ID]                stop all replicas, or one; the data stays in data/
  byzantine ID BEHAVIOUR   restart a replica as a malicious one, e.g. 'byzantine 2 client-liar'
  restart ID [OPTION...]   restart a replica as an honest one, with options of 'quorate node' such as --recover
  reset                    stop all replicas, and DELETE their keys, configuration and data

ID is a number from 0 to 3, or the name of its party: acme, bolt, cora or dune.

Variables:
  QUORATE        the binary to run [default: target/debug/quorate, which is built if needed];
                 the README's production build is target/release/quorate
  QUORATE_PORT   for a new cluster: replica N listens on this port + N, and its admin port is 100 higher [default: 7100]
END
}

readonly IDS=(0 1 2 3)
readonly PARTIES=(acme bolt cora dune)
# Marks the cluster as this script's, so that it never deletes the keys of another one.
readonly NAME=checkout
readonly LOCK=config/script.lock
readonly MAX_WAIT_SECONDS=120

fail() {
    echo "cluster.sh: $1" >&2
    exit "${2:-1}"
}

build() {
    [[ -z ${QUORATE:-} ]] || return 0
    command -v cargo >/dev/null || fail "cargo is not installed: get Rust from https://rustup.rs"
    [[ -x $quorate ]] || echo "Building Quorate. The first time, that takes a few minutes."
    cargo build --bin quorate
}

create_cluster() {
    # Quorate refuses private keys that other users could read or replace, and git does not keep a directory's mode.
    chmod 700 keys
    local arguments=(init --dir . --name "$NAME" --base-port "${QUORATE_PORT:-7100}")
    echo "+ quorate ${arguments[*]}"
    "$quorate" "${arguments[@]}" >/dev/null ||
        fail "no cluster was created. If a file in keys/ or config/ is in the way, move it elsewhere"
}

# A small Linux may have no `ps`, and macOS has no /proc.
if [[ -r /proc/self/cmdline ]]; then
    arguments_of() { tr '\0' ' ' <"/proc/$1/cmdline"; } 2>/dev/null
    has_exited() { ! grep -qs '^State:.[^ZX]' "/proc/$1/status"; }
else
    arguments_of() { ps -ww -o args= -p "$1"; } 2>/dev/null
    has_exited() { ! ps -o stat= -p "$1" | grep -q '^ *[^Z ]'; }
fi

# Prints the process id of a running replica. The system may have given a saved id to another process since, so that
# process must also have this checkout's name for its replicas, and this replica's configuration.
process_of() {
    local process
    process=$(cat "data/replica-$1.pid" 2>/dev/null) &&
        [[ $(arguments_of "$process") == "$process_name "*"/config/replica-$1.toml"* ]] &&
        echo "$process"
}

is_running() { process_of "$1" >/dev/null; }

# Prints the behaviour of a running byzantine replica, and nothing for any other one.
behaviour_of() {
    is_running "$1" || return 0
    arguments_of "$(process_of "$1")" | awk '$3 == "--behaviour" { print $4 }'
}

address_of() { sed -n 's/^address = "\(.*\)"/\1/p' config/cluster.toml | sed -n "$(($1 + 1))p"; }
admin_address_of() { sed -n 's/^admin = "\(.*\)"/\1/p' "config/replica-$1.toml"; }
is_listening() { (: <"/dev/tcp/${1%:*}/${1##*:}") 2>/dev/null; }

# Prints the HTTP response of a replica's admin port. It responds only after it has opened its data.
admin_get() {
    local address
    address=$(admin_address_of "$1")
    (
        exec 3<>"/dev/tcp/${address%:*}/${address##*:}" &&
            printf 'GET %s HTTP/1.0\r\nHost: %s\r\n\r\n' "$2" "$address" >&3 &&
            { read -r -d '' -t 5 response <&3 || true; } &&
            echo "${response:-}"
    ) 2>/dev/null
}

# Prints the HTTP status of a replica's health check.
health_check() {
    local pattern='^HTTP/[0-9.]+ ([0-9]+)'
    [[ $(admin_get "$1" "$2") =~ $pattern ]] && echo "${BASH_REMATCH[1]}"
}

fail_with_log() { fail "replica $1 has exited. The end of data/replica-$1.log:"$'\n'"$(tail -n 5 "data/replica-$1.log")"; }

require_free_ports() {
    local address
    for address in "$(address_of "$1")" "$(admin_address_of "$1")"; do
        if is_listening "$address"; then
            fail "replica $1 needs $address, but another program listens there. Stop that program. Or delete this
cluster, and create one on other ports: scripts/cluster.sh reset && QUORATE_PORT=8100 scripts/cluster.sh start"
        fi
    done
}

# Starts a replica in the background, with the command `node` or `byzantine-node ...`. Waits until it has started.
start_replica() {
    local id=$1 log=data/replica-$1.log
    shift
    echo "+ quorate $* --config config/replica-$id.toml 2>>$log &"
    # With a process group of its own, and without SIGHUP, the replica outlives Ctrl-C and this terminal.
    set -m
    (trap '' HUP && exec -a "$process_name" "$quorate" "$@" --config "$PWD/config/replica-$id.toml") </dev/null >>"$log" 2>&1 &
    set +m
    local process=$! deadline=$((SECONDS + MAX_WAIT_SECONDS))
    echo "$process" >"data/replica-$id.pid"
    until health_check "$id" /livez >/dev/null; do
        kill -0 "$process" 2>/dev/null || fail_with_log "$id"
        ((SECONDS < deadline)) || fail "replica $id is still starting: see $log"
        sleep 0.05
    done
}

stop_replica() {
    local process deadline=$((SECONDS + MAX_WAIT_SECONDS))
    process=$(process_of "$1") || return 0
    # SIGTERM lets a primary hand over first. A paused process handles it only after SIGCONT.
    kill -TERM "$process"
    kill -CONT "$process" 2>/dev/null || true
    # An exiting process loses its arguments before it closes its ports.
    while is_running "$1" || ! has_exited "$process"; do
        ((SECONDS < deadline)) || fail "replica $1 does not stop: see data/replica-$1.log, or run 'kill -9 $process'"
        sleep 0.05
    done
    rm -f "data/replica-$1.pid"
    echo "Stopped replica $1 (${PARTIES[$1]})."
}

cluster_status() { "$quorate" status --config config/client-acme.toml; }

# Prints the first line of the status, as soon as the replicas have connected to each other.
await_cluster() {
    local id report deadline=$((SECONDS + MAX_WAIT_SECONDS))
    until report=$(cluster_status 2>&1) && [[ ${report%%$'\n'*} != *": starting:"* ]]; do
        for id in "${IDS[@]}"; do is_running "$id" || fail_with_log "$id"; done
        ((SECONDS < deadline)) || fail "the replicas run, but the cluster is not available:"$'\n'"$report"
        sleep 0.1
    done
    echo "${report%%$'\n'*}"
}

start() {
    local id stopped=()
    for id in "${IDS[@]}"; do
        is_running "$id" || stopped+=("$id")
    done
    ((${#stopped[@]} > 0)) || fail "the cluster is already running: see 'scripts/cluster.sh status', or stop it first"
    build
    [[ -e config/cluster.toml ]] || create_cluster
    require_cluster
    mkdir -p data
    for id in "${stopped[@]}"; do require_free_ports "$id"; done
    for id in "${stopped[@]}"; do start_replica "$id" node; done
    await_cluster
    cat <<END

Send a request, signed by the client of acme:

  export PATH=$(printf %q "${quorate%/*}"):\$PATH QUORATE_CONFIG=$(printf %q "$PWD/config/client-acme.toml")
  quorate put acme/greeting hello
  quorate get acme/greeting
END
}

restart() {
    local id=$1
    shift
    stop_replica "$id"
    mkdir -p data
    require_free_ports "$id"
    start_replica "$id" "$@"
    # Let it join the others, so that the next request meets it. Without a quorum, it cannot.
    local deadline=$((SECONDS + 5))
    until [[ $(health_check "$id" /readyz) == 200 ]]; do
        is_running "$id" || fail_with_log "$id"
        ((SECONDS < deadline)) || break
        sleep 0.05
    done
}

# Prints the view and its primary, if all replicas vote in that view and are connected to each other.
settled_view() {
    local id status current agreed='' pattern='"view":([0-9]+),"active":true,"primary":([0-9]+)'
    for id in "${IDS[@]}"; do
        status=$(admin_get "$id" /status) || return
        [[ $status == *'"participation":"voting"'* && $status != *'"connected":false'* ]] || return
        [[ $status =~ $pattern ]] || return
        current="${BASH_REMATCH[1]} ${BASH_REMATCH[2]}"
        [[ ${agreed:=$current} == "$current" ]] || return
    done
    echo "$agreed"
}

# Restarts each primary, which hands over to the next replica, until this replica's turn begins.
make_primary() {
    local id=$1 view primary goal='' deadline=$((SECONDS + MAX_WAIT_SECONDS))
    while ((SECONDS < deadline)); do
        sleep 0.05
        read -r view primary < <(settled_view) || continue
        : "${goal:=$((view + (id - primary + ${#IDS[@]}) % ${#IDS[@]}))}"
        ((view >= goal)) || restart "$primary" node
        # The replicas may never settle in that view: some behaviours withhold the new-view.
        ((view + 1 < goal)) || return 0
    done
    fail "replica $id is byzantine, but its turn as the primary has not come: see 'scripts/cluster.sh status'"
}

byzantine() {
    local id=$1 behaviour=$2 other about is_only_fault=yes
    "$quorate" byzantine-node --list >/dev/null 2>&1 ||
        fail "$quorate is a production build, which cannot misbehave: unset QUORATE for this command" 2
    about=$("$quorate" byzantine-node --list | awk -v name="$behaviour" 'NR > 1 && /^ / && $1 == name { $1 = ""; print }')
    [[ -n $about ]] || fail "there is no behaviour '$behaviour': see 'quorate byzantine-node --list'" 2
    for other in "${IDS[@]}"; do
        if [[ $other != "$id" ]] && { ! is_running "$other" || [[ -n $(behaviour_of "$other") ]]; }; then
            echo "WARNING: replica $other is stopped or byzantine, too. Four replicas tolerate only one fault." >&2
            is_only_fault=
        fi
    done
    restart "$id" byzantine-node --behaviour "$behaviour"
    echo "Replica $id (${PARTIES[$id]}) is byzantine:$about."
    if [[ $about == ' as primary,'* || $about == ' as new primary,'* ]]; then
        if [[ -n $is_only_fault ]]; then
            echo "It attacks only as the primary, so each primary before it now restarts, and hands over."
            make_primary "$id"
            echo "Send a request, and see what became of its turn: scripts/cluster.sh status"
        else
            echo "It behaves until it is the primary. The replicas take turns, about a minute each while requests arrive."
        fi
    fi
    echo "To undo that: scripts/cluster.sh restart $id"
}

status() {
    local id process behaviour is_any_running=
    for id in "${IDS[@]}"; do
        if process=$(process_of "$id"); then
            is_any_running=yes
            behaviour=$(behaviour_of "$id")
            echo "replica $id (${PARTIES[$id]}): process $process${behaviour:+, byzantine: $behaviour}, log data/replica-$id.log"
        else
            echo "replica $id (${PARTIES[$id]}): stopped"
        fi
    done
    # 3 is also what `quorate status` returns for a cluster that is unavailable.
    [[ -n $is_any_running ]] || fail "the cluster is stopped: run 'scripts/cluster.sh start'" 3
    echo
    cluster_status
}

stop() {
    local id
    for id in "$@"; do stop_replica "$id"; done
}

reset() {
    # An interrupted start may have left partial files, even before there was a cluster.
    rm -f config/cluster.toml.*.partial
    [[ -e config/cluster.toml ]] || { echo "There is no cluster."; return; }
    local id party
    for id in "${IDS[@]}"; do
        party=${PARTIES[$id]}
        rm -rf "data/replica-$id"{,.log,.pid} "config/"{"replica-$id","client-$party"}.toml{,.*.partial}
        rm -f "keys/"{{"replica-$id","client-$party"}{,-tls},"admin-$party"}.key{,.*.partial}
    done
    rm -f config/client-0.toml{,.*.partial} keys/client-0{,-tls}.key{,.*.partial}
    rmdir data 2>/dev/null || true
    # This comes last, so that an interrupted reset can be repeated.
    rm -f config/cluster.{lock,toml.*,toml}
    echo "Deleted the cluster's keys, configuration and data."
}

require_cluster() {
    [[ -e config/cluster.toml ]] || fail "there is no cluster yet: run 'scripts/cluster.sh start'"
    # `quorate init` writes cluster.toml first, and the last party's client last. No replica has data before that.
    [[ -e data || -e config/client-${PARTIES[3]}.toml ]] ||
        fail "the first start was interrupted, and has left half a cluster: run 'scripts/cluster.sh reset', and start again"
}

# Prints the number of a replica, given that number or its party's name.
id_of() {
    local id
    for id in "${IDS[@]}"; do
        if [[ $1 == "$id" || $1 == "${PARTIES[$id]}" ]]; then
            echo "$id"
            return
        fi
    done
    fail "there is no replica '$1': use 0 to 3, or one of ${PARTIES[*]}" 2
}

absolute() { if [[ $1 == /* ]]; then echo "$1"; else echo "$PWD/$1"; fi; }

# Two of these scripts at once could lose track of a process. A link is created in one step, and names its holder.
lock() {
    local holder
    if holder=$(readlink "$LOCK") && has_exited "$holder"; then rm -f "$LOCK"; fi
    ln -s $$ "$LOCK" 2>/dev/null ||
        fail "another scripts/cluster.sh is at work in this checkout: wait until it has finished. If there is none, delete $LOCK"
    trap 'rm -f "$LOCK"' EXIT
}

if [[ -n ${QUORATE:-} ]]; then
    quorate=$(type -P "$QUORATE") || fail "QUORATE=$QUORATE is no executable file: correct it, or unset it" 2
    quorate=$(absolute "$quorate")
fi
script=$0
while [[ -L $script ]]; do script=$(cd -P "$(dirname "$script")" && absolute "$(readlink "${script##*/}")"); done
cd -P "$(dirname "$script")/.."
# The number of a directory stays the same when it is moved, and differs for a copy.
read -r inode _ < <(ls -di .)
process_name=checkout-$inode/quorate
: "${quorate:=$(absolute "${CARGO_TARGET_DIR:-target}/debug/quorate")}"

if [[ -e config/cluster.toml ]] && ! grep -qx "name = \"$NAME\"" config/cluster.toml; then
    fail "this script did not create config/cluster.toml, and leaves it alone: move that cluster's files away first"
fi
lock

case "${1:-} $#" in
    'start 1') start ;;
    'status 1') require_cluster; status ;;
    'stop 1') stop "${IDS[@]}" ;;
    'stop 2') id=$(id_of "$2"); stop "$id" ;;
    'restart '[2-9]) id=$(id_of "$2"); require_cluster; build; restart "$id" node "${@:3}" ;;
    'byzantine 3') id=$(id_of "$2"); require_cluster; build; byzantine "$id" "$3" ;;
    'reset 1') stop "${IDS[@]}"; reset ;;
    'help 1' | '--help 1' | '-h 1') usage ;;
    *) usage >&2; exit 2 ;;
esac
