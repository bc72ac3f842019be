#!/usr/bin/env bash
# Runs Kubernetes on a new cluster with a gateway.
#
# Usage: tests/external/kubernetes/run.sh run PROGRAMS
#            Starts Kubernetes' control plane while one replica answers falsely, and later while the primary
#            is dead. Creates, scales and deletes a deployment, whose pods must be bound to a node.
#            PROGRAMS: directory with kube-apiserver, kube-controller-manager, kube-scheduler and kubectl.
#
#        tests/external/kubernetes/run.sh migrate PROGRAMS
#            Starts the control plane on a real etcd, and moves it to the cluster with `quorate import --follow`.
#            All objects must survive unchanged, and the running controllers must continue. Needs Go.
#
#        tests/external/kubernetes/run.sh split PROGRAMS
#            Keeps the events in a second cluster, as docs/guides/growth.md describes, and stops that cluster.
#            The API server must stay live and ready, and the control plane must go on working.
#
# By environment: QUORATE (the program; built if not given), ETCD (another etcd), BASE_PORT (24100).
# Ends only what it started.
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
mode=${1:-} given=${2:+$(realpath "$2")}
cd "$root"
directory=$(mktemp -d)
. tests/external/local-cluster.sh
trap 'end_all; rm -rf "$directory"' EXIT
trap 'exit 130' INT TERM

# Starts a part of Kubernetes: its number, its program, its arguments.
part() {
    local id=$1 name=$2
    shift 2
    "$given/$name" --bind-address 127.0.0.1 --secure-port "$((base_port + id))" \
        --cert-dir "$directory/certs-$name" "$@" >"$directory/log-$name" 2>&1 &
    pids[id]=$!
}

kubectl() { "$given/kubectl" --kubeconfig "$directory/kubeconfig" "$@"; }
api_is_ready() { kubectl get --raw /readyz; }

# Whether this number of pods is bound to the node.
pods_are() {
    (($(kubectl get pods --output 'jsonpath={range .items[*]}{.spec.nodeName}{"\n"}{end}' |
        grep -c '^node$') == $1))
}

# Whether every pod is gone or waits for its node, which does not exist, to end it.
pods_end() {
    local pods
    pods=$(kubectl get pods --output 'jsonpath={range .items[*]}x{.metadata.deletionTimestamp}{"\n"}{end}') &&
        ! grep -q '^x$' <<<"$pods"
}

# Starts the API server: the port of its etcd, relative to BASE_PORT.
api_options=()
start_api_server() {
    part 20 kube-apiserver --etcd-servers "http://127.0.0.1:$((base_port + $1))" \
        --authorization-mode RBAC --token-auth-file "$directory/tokens" --service-cluster-ip-range 10.0.0.0/24 \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$directory/accounts.key" \
        --service-account-signing-key-file "$directory/accounts.key" --disable-admission-plugins ServiceAccount \
        "${api_options[@]}"
    await "the API server serves" 120 api_is_ready
}

# Starts all parts: the port of the API server's etcd relative to BASE_PORT, and arguments for the other parts.
start_control_plane() {
    local server="https://127.0.0.1:$((base_port + 20))"
    cat >"$directory/kubeconfig" <<END
apiVersion: v1
kind: Config
clusters: [{name: quorate, cluster: {server: "$server", insecure-skip-tls-verify: true}}]
users: [{name: admin, user: {token: secret}}]
contexts: [{name: admin, context: {cluster: quorate, user: admin}}]
current-context: admin
END
    echo "secret,admin,1,system:masters" >"$directory/tokens"
    openssl genrsa -out "$directory/accounts.key" 2048 2>/dev/null
    start_api_server "$1"
    # Without its controller, the node stays ready although no program runs on it.
    part 21 kube-controller-manager --kubeconfig "$directory/kubeconfig" --controllers '*,-nodelifecycle' \
        --service-account-private-key-file "$directory/accounts.key" "${@:2}"
    part 22 kube-scheduler --kubeconfig "$directory/kubeconfig" "${@:2}"
}

create_node() {
    local size='{"cpu": "64", "memory": "64Gi", "pods": "500"}'
    kubectl create --filename - <<<'{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node"}}'
    kubectl get node node --output json |
        sed "s/\"status\": {.*/\"status\": {\"capacity\": $size, \"allocatable\": $size,/" >"$directory/node.json"
    kubectl replace --raw /api/v1/nodes/node/status --filename "$directory/node.json" >/dev/null
    kubectl taint node node node.kubernetes.io/not-ready- || true
}

run() {
    make_cluster 1
    for id in 0 1 2; do start "$id"; done
    "$QUORATE" byzantine-node --behaviour client-liar --config "$directory/cluster/config/replica-3.toml" \
        >"$directory/log-3" 2>&1 &
    pids[3]=$!
    for id in 0 1 2; do await "replica $id serves" 60 ready "$id"; done
    start_gateway
    start_control_plane 12
    create_node
    say "replica 3 answers falsely"
    kubectl create deployment web --image none --replicas 50
    await "50 pods are bound" 60 pods_are 50
    end 3 TERM
    start 3
    await "replica 3 serves" 60 ready 3
    end 0 KILL
    say "replica 0 is dead"
    kubectl scale deployment web --replicas 100
    await "100 pods are bound" 60 pods_are 100
    kubectl delete deployment web
    await "the pods end" 60 pods_end
    say "Kubernetes runs on the cluster"
}

# The identity of the objects that nothing changes by itself, and the data of a secret.
objects() {
    kubectl get namespaces,nodes,deployments,replicasets,pods,secrets,services,clusterroles --all-namespaces \
        --output 'jsonpath={range .items[*]}{.kind} {.metadata.name} {.metadata.uid} {.spec} {.data}{"\n"}{end}'
}

migrate() {
    local config=$directory/cluster/config/client-0.toml etcd="http://127.0.0.1:$((base_port + 10))" version
    provide_etcd
    make_cluster 1
    start_all
    start_gateway
    start_etcd "$etcd"
    # They would exit if they could not renew their leadership. Here, they keep their caches from etcd's time.
    start_control_plane 10 --leader-elect=false
    create_node
    kubectl create secret generic password --from-literal password=secret
    kubectl create deployment web --image none --replicas 20
    await "20 pods are bound" 120 pods_are 20
    "$QUORATE" import --config "$config" --from-etcd "$etcd" --dry-run
    "$QUORATE" import --config "$config" --from-etcd "$etcd" --follow >"$directory/log-import" 2>&1 &
    pids[13]=$!
    await "the import follows" 120 grep -q "^Following" "$directory/log-import"
    kubectl scale deployment web --replicas 40
    await "40 pods are bound" 120 pods_are 40
    objects >"$directory/before"
    version=$(kubectl get --raw /api/v1/pods | grep -o '"resourceVersion":"[0-9]*"' | sed -n '1s/[^0-9]//gp')
    say "stopping the API server"
    end 20 KILL
    kill -TERM "${pids[13]}"
    wait "${pids[13]}" || { cat "$directory/log-import" >&2; fail "the import failed"; }
    unset 'pids[13]'
    cat "$directory/log-import"
    end 10 KILL
    start_api_server 12
    say "the API server runs on the cluster"
    objects | diff "$directory/before" - || fail "objects have changed"
    kubectl get --raw "/api/v1/pods?watch=true&timeoutSeconds=10&resourceVersion=$version" >"$directory/watch"
    grep -q '"code":410' "$directory/watch" || fail "a watch from etcd's revision must be told to list again"
    kubectl scale deployment web --replicas 60
    await "60 pods are bound" 180 pods_are 60
    say "Kubernetes has moved with $(wc -l <"$directory/before") compared objects"
}

# Starts a second cluster as the processes 30 to 33, with a gateway at BASE_PORT + 42.
start_cluster_for_events() {
    local files=$directory/events id
    "$QUORATE" init --dir "$files" --name events --base-port "$((base_port + 30))" >/dev/null
    for id in 0 1 2 3; do
        "$QUORATE" node --config "$files/config/replica-$id.toml" >"$directory/log-events-$id" 2>&1 &
        pids[30 + id]=$!
    done
    "$QUORATE" gateway --config "$files/config/client-0.toml" --listen "127.0.0.1:$((base_port + 42))" \
        >"$directory/log-events-gateway" 2>&1 &
    pids[42]=$!
    await "the second gateway serves" 60 curl --fail --silent --noproxy '*' "127.0.0.1:$((base_port + 42))/readyz"
}

# Whether a cluster has objects of a kind: its directory, the kind.
has_objects() { [[ $("$QUORATE" list "/registry/$2/" --config "$directory/$1/config/client-0.toml" 2>&1) == *"/registry/$2/default/"* ]]; }

default_probe_fails() { ! kubectl get --raw "$1"; }

split() {
    local probe probes=('/livez?exclude=etcd-override-0' '/readyz?exclude=etcd-override-0&exclude=etcd-override-readiness-0')
    make_cluster 1
    start_all
    start_gateway
    start_cluster_for_events
    api_options=(--etcd-servers-overrides "/events#http://127.0.0.1:$((base_port + 42))")
    start_control_plane 12
    create_node
    kubectl create deployment web --image none --replicas 20
    await "20 pods are bound" 120 pods_are 20
    await "the second cluster has events" 60 has_objects events events
    has_objects cluster pods || fail "the first cluster has no pods"
    ! has_objects cluster events || fail "the first cluster has events"
    ! has_objects events pods || fail "the second cluster has pods"

    end 30 KILL
    end 31 KILL
    say "the cluster of the events has no quorum"
    await "the default liveness probe fails" 60 default_probe_fails /livez
    await "the default readiness probe fails" 60 default_probe_fails /readyz
    for probe in "${probes[@]}"; do kubectl get --raw "$probe" >/dev/null || fail "$probe fails"; done
    kubectl scale deployment web --replicas 40
    await "40 pods are bound" 120 pods_are 40

    "$QUORATE" node --config "$directory/events/config/replica-0.toml" >"$directory/log-events-0" 2>&1 &
    pids[30]=$!
    await "the default probe succeeds again" 120 api_is_ready
    await "the events can be read again" 60 kubectl get events
    say "Kubernetes has outlived the cluster of its events"
}

case $mode in
    run | migrate | split)
        [[ -n $given ]] || fail "name the directory with Kubernetes' programs"
        provide_quorate
        "$mode"
        ;;
    *) sed -n '/^# Usage/,/^set/{/^#/s/^# \{0,1\}//p}' tests/external/kubernetes/run.sh >&2; exit 2 ;;
esac
