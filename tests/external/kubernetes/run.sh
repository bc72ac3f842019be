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
#            Keeps the events in a second cluster, as docs/examples/kubernetes.md describes, and stops that cluster.
#            The API server must stay live and ready, and the control plane must go on working.
#
# By environment: QUORATE (the program; built if not given), ETCD (another etcd), BASE_PORT (24100).
# Needs curl and jq. Ends only what it started.
set -euo pipefail
root=$(cd "$(dirname "$0")/../../.." && pwd)
mode=${1:-} given=${2:+$(realpath "$2")}
cd "$root"
directory=$(mktemp -d)
. tests/external/support.sh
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

gateway_of() { echo "http://$(printed "$1" .gateway)"; }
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

# Starts the API server: the URL of its etcd.
api_options=()
start_api_server() {
    part 20 kube-apiserver --etcd-servers "$1" \
        --authorization-mode RBAC --token-auth-file "$directory/tokens" --service-cluster-ip-range 10.0.0.0/24 \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$directory/accounts.key" \
        --service-account-signing-key-file "$directory/accounts.key" --disable-admission-plugins ServiceAccount \
        "${api_options[@]}"
    await "the API server serves" 120 api_is_ready
}

# Starts all parts: the URL of the API server's etcd, and arguments for the other parts.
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
    start_cluster main --byzantine 3=client-liar
    "$QUORATE" gateway --config "$(printed main .config)" --listen "unix:$directory/gateway.sock" \
        >"$directory/log-gateway" 2>&1 &
    pids[14]=$!
    start_control_plane "unix://$directory/gateway.sock"
    create_node
    say "replica 3 answers falsely"
    kubectl create deployment web --image none --replicas 50
    await "50 pods are bound" 60 pods_are 50
    inject main 3 heal
    await "replica 3 serves" 60 ready "$(printed main '.replicas[3].admin')"
    inject main 0 kill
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
    local config etcd="http://127.0.0.1:$((base_port + 10))" version
    provide_etcd
    start_cluster main
    config=$(printed main .config)
    start_etcd "$etcd"
    # They would exit if they could not renew their leadership. Here, they keep their caches from etcd's time.
    start_control_plane "$etcd" --leader-elect=false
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
    start_api_server "$(gateway_of main)"
    say "the API server runs on the cluster"
    objects | diff "$directory/before" - || fail "objects have changed"
    kubectl get --raw "/api/v1/pods?watch=true&timeoutSeconds=10&resourceVersion=$version" >"$directory/watch"
    grep -q '"code":410' "$directory/watch" || fail "a watch from etcd's revision must be told to list again"
    kubectl scale deployment web --replicas 60
    await "60 pods are bound" 180 pods_are 60
    say "Kubernetes has moved with $(wc -l <"$directory/before") compared objects"
}

# Whether a cluster has objects of a kind: its name, the kind.
has_objects() { [[ $("$QUORATE" get "/registry/$2/" --prefix --limit 100 --config "$(printed "$1" .config)" 2>&1) == *"/registry/$2/default/"* ]]; }

default_probe_fails() { ! kubectl get --raw "$1"; }

split() {
    local probe probes=('/livez?exclude=etcd-override-0' '/readyz?exclude=etcd-override-0&exclude=etcd-override-readiness-0')
    start_cluster main
    start_cluster events
    api_options=(--etcd-servers-overrides "/events#$(gateway_of events)")
    start_control_plane "$(gateway_of main)"
    create_node
    kubectl create deployment web --image none --replicas 20
    await "20 pods are bound" 120 pods_are 20
    await "the second cluster has events" 60 has_objects events events
    has_objects main pods || fail "the first cluster has no pods"
    ! has_objects main events || fail "the first cluster has events"
    ! has_objects events pods || fail "the second cluster has pods"

    inject events 0 kill
    inject events 1 kill
    say "the cluster of the events has no quorum"
    await "the default liveness probe fails" 60 default_probe_fails /livez
    await "the default readiness probe fails" 60 default_probe_fails /readyz
    for probe in "${probes[@]}"; do kubectl get --raw "$probe" >/dev/null || fail "$probe fails"; done
    kubectl scale deployment web --replicas 40
    await "40 pods are bound" 120 pods_are 40

    inject events 0 heal
    await "the default probe succeeds again" 120 api_is_ready
    await "the events can be read again" 60 kubectl get events
    say "Kubernetes has outlived the cluster of its events"
}

case $mode in
    run | migrate | split)
        [[ -n $given ]] || fail "name the directory with Kubernetes' programs"
        provide_quorate
        "$mode"
        require_verdicts
        ;;
    *) sed -n '/^# Usage/,/^set/{/^#/s/^# \{0,1\}//p}' tests/external/kubernetes/run.sh >&2; exit 2 ;;
esac
