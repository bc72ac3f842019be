# Shell functions that run `quorate dev`, etcd and other processes, for the other scripts here.
# The sourcing script sets $directory, for their files. Servers besides `quorate dev` listen above BASE_PORT (24100).
# Needs curl and jq.

. tests/go/tools.sh

base_port=${BASE_PORT:-24100}
pids=()
declare -A clusters=()

say() { echo "$(date +%T) $*" >&2; }
fail() { say "$*"; exit 1; }

# Builds the binary unless $QUORATE names one.
provide_quorate() {
    if [[ -z ${QUORATE:-} ]]; then
        say "building Quorate"
        cargo build --profile dist --quiet --package quorate
        QUORATE=${CARGO_TARGET_DIR:-target}/dist/quorate
    fi
    QUORATE=$(realpath "$QUORATE")
}

# Ends a process by a signal, and waits until it is gone: its number, the signal.
end() {
    [[ -n ${pids[$1]:-} ]] || return 0
    kill "-$2" "${pids[$1]}" 2>/dev/null || true
    wait "${pids[$1]}" 2>/dev/null || true
    unset "pids[$1]"
}

end_all() {
    local id
    for id in "${!pids[@]}"; do end "$id" KILL; done
    for id in "${clusters[@]}"; do
        kill -TERM "$id" 2>/dev/null || true
        wait "$id" || true
    done
    clusters=()
}

# Waits until a command succeeds, so many seconds at most: what is waited for, the seconds,
# the command.
await() {
    local what=$1 deadline=$((SECONDS + $2))
    shift 2
    until "$@" >/dev/null 2>&1; do
        if ((SECONDS >= deadline)); then
            tail -n 5 "$directory"/log-* "$directory"/*/logs/*.log >&2 2>/dev/null || true
            fail "$what: not in time"
        fi
        sleep "${await_pause:-0.02}"
    done
}

# Starts `quorate dev` with the defaults of a real cluster: a name for it, and more options.
start_cluster() {
    "$QUORATE" dev --dir "$directory/$1" --set checkpoint_interval=128 --set window=512 --set recovery_spacing=10m \
        "${@:2}" >"$directory/$1.json" &
    clusters[$1]=$!
    until [[ -s $directory/$1.json && -z $(tail -c 1 "$directory/$1.json") ]]; do
        kill -0 "${clusters[$1]}" 2>/dev/null || fail "the cluster $1 did not start"
        sleep 0.02
    done
}

# Selects from the line that `quorate dev` has printed: the cluster, a filter of jq.
printed() { jq --raw-output "$2" "$directory/$1.json"; }

# Proposes a change, which all parties approve, acme first: the cluster, the command.
as_admins() {
    local keys
    mapfile -t keys < <(printed "$1" '"--admin-key=" + .parties[].admin_key')
    "$QUORATE" "${@:2}" "${keys[@]}" --config "$(printed "$1" .config)" --timeout 120s
}

# Calls the fault API: the cluster, the path, options of curl.
call_api() {
    curl --fail-with-body --silent --show-error --noproxy '*' --header "Authorization: Bearer $(printed "$1" .token)" \
        "$(printed "$1" .api)/$2" "${@:3}"
}

# Replaces the fault of a replica: the cluster, the replica's ID, the action.
inject() {
    local response
    response=$(call_api "$1" faults --data "{\"replica\": $2, \"action\": \"$3\"}") || fail "cannot $3 replica $2: $response"
}

# Fails if replicas of any cluster have diverged or crashed, or if a byzantine one has never attacked.
require_verdicts() {
    local name verdict
    for name in "${!clusters[@]}"; do
        verdict=$(call_api "$name" verdict)
        [[ $(jq .has_passed <<<"$verdict") == true ]] || fail "the verdict on the cluster $name is $verdict"
    done
}

# Whether a replica serves: its admin address.
ready() { curl --fail --silent --noproxy '*' "$1/readyz"; }

# Writes a certificate and its key: their name, more options.
certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" \
        -keyout "$directory/$1.key" -out "$directory/$1.crt" "${@:2}" 2>/dev/null
}

# Starts a real etcd as process 10: its client URL, and more arguments. Its peer port is BASE_PORT + 11.
# Needs provide_etcd.
start_etcd() {
    local url=$1 peer="http://127.0.0.1:$((base_port + 11))"
    shift
    "$ETCD" --data-dir "$directory/etcd" --logger zap --log-level error \
        --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
        --initial-cluster "default=$peer" "$@" >"$directory/log-etcd" 2>&1 &
    pids[10]=$!
}
