# Shell functions that run four replicas on loopback, for the other scripts here.
# The sourcing script sets $directory, the directory for the cluster's files. The replicas listen on
# BASE_PORT (24100) and the next three ports; their admin ports are 100 higher. Needs curl.

. tests/go/tools.sh

base_port=${BASE_PORT:-24100}
pids=()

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

# Writes the cluster's files: how many clients.
make_cluster() {
    "$QUORATE" init --dir "$directory/cluster" --name measured --clients "$1" \
        --base-port "$base_port" >/dev/null
}

# Starts a replica: its number, and more arguments.
start() {
    local id=$1
    shift
    "$QUORATE" node --config "$directory/cluster/config/replica-$id.toml" "$@" \
        >"$directory/log-$id" 2>&1 &
    pids[id]=$!
}

# Ends a replica by a signal, and waits until it is gone: its number, the signal.
end() {
    [[ -n ${pids[$1]:-} ]] || return 0
    kill "-$2" "${pids[$1]}" 2>/dev/null || true
    wait "${pids[$1]}" 2>/dev/null || true
    unset "pids[$1]"
}

end_all() {
    local id
    for id in "${!pids[@]}"; do end "$id" KILL; done
}

# Waits until a command succeeds, so many seconds at most: what is waited for, the seconds,
# the command.
await() {
    local what=$1 deadline=$((SECONDS + $2))
    shift 2
    until "$@" >/dev/null 2>&1; do
        if ((SECONDS >= deadline)); then
            tail -n 5 "$directory"/log-* >&2
            fail "$what: not in time"
        fi
        sleep "${await_pause:-0.02}"
    done
}

ready() { curl --fail --silent --noproxy '*' "127.0.0.1:$((base_port + 100 + $1))/readyz"; }

start_all() {
    local id
    for id in 0 1 2 3; do start "$id"; done
    for id in 0 1 2 3; do await "replica $id serves" 120 ready "$id"; done
}

# Starts a gateway at BASE_PORT + 12.
start_gateway() {
    "$QUORATE" gateway --config "$directory/cluster/config/client-0.toml" \
        --listen "127.0.0.1:$((base_port + 12))" >"$directory/log-gateway" 2>&1 &
    pids[12]=$!
    await "the gateway serves" 30 grep -q "^Serving" "$directory/log-gateway"
}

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
