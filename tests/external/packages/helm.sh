# shellcheck shell=bash
. tests/external/packages/common.sh

say "starting an API server, which keeps its data in another Quorate cluster"
make_cluster 1
start_all
start_gateway
echo "secret,admin,1,system:masters" >"$directory/tokens"
openssl genrsa -out "$directory/accounts.key" 2048 2>/dev/null
kube-apiserver --etcd-servers "http://127.0.0.1:$((base_port + 12))" --bind-address 127.0.0.1 \
    --advertise-address 10.0.0.1 --cert-dir "$directory/certs" --token-auth-file "$directory/tokens" \
    --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file "$directory/accounts.key" --service-account-signing-key-file "$directory/accounts.key" \
    --disable-admission-plugins ServiceAccount >"$directory/log-api" 2>&1 &
pids[20]=$!
export KUBECONFIG=$directory/kubeconfig KUBECACHEDIR=$directory/cache
{
    kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
    kubectl config set-credentials admin --token secret
    kubectl config set-context test --cluster test --user admin --namespace quorate
    kubectl config use-context test
} >/dev/null

parties=(acme bolt cora dune)
mkdir "$directory/parties"
for party in "${parties[@]}"; do
    (cd "$directory/parties" && "$QUORATE" party new "$party" --address "$party:7100" --dir "$party" >/dev/null)
done
"$QUORATE" party assemble --name trade "$directory"/parties/*.party --dir "$directory/parties/out" >/dev/null
load_image
podman network create --subnet 10.89.0.0/24 pods >/dev/null
await "the API server serves" 240 kubectl get --raw /readyz
kubectl create namespace quorate
kubectl label namespace quorate pod-security.kubernetes.io/enforce=restricted

say "installing one release for each party"
for party in "${parties[@]}"; do
    own=$directory/parties/$party
    "$QUORATE" party join "$directory/parties/out/cluster.toml" --dir "$own" >/dev/null
    kubectl create secret generic "$party-keys" --from-file "$own/keys/replica-tls.key" \
        --from-file "$own/keys/client.key" --from-file "$own/keys/client-tls.key"
    options=(--set "image.repository=localhost/quorate,replica.secret=$party-keys"
        --set-string "clusterId=$(sed -n 's/^cluster_id = "\(.*\)"/\1/p' "$own/config/replica.toml")"
        --set "replica.id=$(sed -n 's/^id = //p' "$own/config/replica.toml")")
    [[ $party != acme ]] || options+=(--set "gateway.enabled=true,gateway.secret=acme-keys,podDisruptionBudget.enabled=true"
        --set "gateway.clientId=$(sed -n 's/^id = //p' "$own/config/client.toml")")
    helm install "$party" "$packages"/*.tgz --set-file "cluster=$own/config/cluster.toml" "${options[@]}" >/dev/null
done

# No controller creates pods here, so this submits the pod of a workload, after a filter of jq.
admit() {
    kubectl get "$1" --output json |
        jq '{apiVersion: "v1", kind: "Pod", metadata: {name: "pod"}, spec: .spec.template.spec}
            | .spec.volumes += [{name: "data", persistentVolumeClaim: {claimName: "data"}}] | '"${2:-.}" |
        kubectl create --dry-run=server --filename -
}
say "the pods meet the restricted Pod Security Standard"
admit statefulset/acme
prints "violates PodSecurity" admit statefulset/acme 'del(.spec.securityContext)'
kubectl apply --filename config/helm/sidecar.yaml
admit deployment/billing

# Writes the ConfigMaps and Secrets of a release as a kubelet does: links to files of root and the pod's group.
write_volumes() {
    local pod=$directory/pods/$1 name kind object mode key
    mkdir -p "$pod/data"
    chgrp -R 65532 "$pod/data" && chmod -R g+rwX "$pod/data" && chmod g+s "$pod/data"
    kubectl get statefulset "$1" --output 'jsonpath={.spec.template.spec}' >"$pod/spec"
    while read -r name kind object mode; do
        rm -rf "${pod:?}/$name" && mkdir -p "$pod/$name/..data"
        kubectl get "$kind" "$object" --output json >"$pod/object"
        for key in $(jq -r --arg name "$name" --slurpfile object "$pod/object" '.volumes[] | select(.name == $name)
            | (.secret.items // [] | map(.key)) as $items | if $items == [] then $object[0].data | keys[] else $items[] end' "$pod/spec"); do
            jq -j --arg key "$key" 'if .kind == "Secret" then .data[$key] | @base64d else .data[$key] end' \
                "$pod/object" | install -g 65532 -m "$(printf %o "$mode")" /dev/stdin "$pod/$name/..data/$key"
            ln -s "..data/$key" "$pod/$name/$key"
        done
    done < <(jq -r '.volumes[] | if .secret then "\(.name) secret \(.secret.secretName) \(.secret.defaultMode)"
        else "\(.name) configmap \(.configMap.name) \(.configMap.defaultMode)" end' "$pod/spec")
}

# Starts a container as the StatefulSet describes it: the release, the container, options of podman.
run_container() {
    local pod=$directory/pods/$1 arguments
    mapfile -t arguments < <(jq -r --arg name "$2" --arg pod "$pod" '
        "--user=\(.securityContext.runAsUser):\(.securityContext.runAsGroup)",
        ((.initContainers + .containers)[] | select(.name == $name)
            | (.volumeMounts[] | "--volume=\($pod)/\(.name)/\(.subPath // ""):\(.mountPath):\(if .readOnly then "ro" else "rw" end)"),
              (.env[]? | "--env=\(.name)=\(.value)"), .image, .args[])' "$pod/spec")
    podman run --detach --name "$1-$2" --read-only --read-only-tmpfs=false --cap-drop ALL \
        --security-opt no-new-privileges "${@:3}" "${arguments[@]}" >/dev/null
}

prepare() {
    write_volumes "$1"
    podman rm --force --ignore "$1-prepare" >/dev/null
    run_container "$1" prepare --network none
}

declare -A addresses=([acme]=10.89.0.10 [bolt]=10.89.0.11 [cora]=10.89.0.12 [dune]=10.89.0.13)

# As for a Service, DNS resolves the name of the release to an address that never changes.
start_replica() {
    [[ $(timeout 60 podman wait "$1-prepare") == 0 ]] || fail "$1: the init container failed"
    run_container "$1" replica --network pods --network-alias "$1" --ip "${addresses[$1]}"
}

probe() {
    local path
    path=$(jq -r ".containers[0].$2.httpGet.path" "$directory/pods/$1/spec")
    curl --fail --silent --max-time 5 "${addresses[$1]}:7200$path"
}

say "first start: each pod waits for its first voting key"
for party in "${parties[@]}"; do
    prepare "$party"
    await "$party waits" 60 prints Waiting podman logs "$party-prepare"
    podman exec --interactive "$party-prepare" quorate volume receive first-key <"$directory/parties/$party/keys/replica.key"
done
start_replica acme
await "a replica without a quorum is alive" 60 probe acme livenessProbe
! probe acme readinessProbe || fail "a replica without a quorum is ready"
for party in bolt cora dune; do start_replica "$party"; done
for party in "${parties[@]}"; do await "$party is ready" 120 probe "$party" readinessProbe; done
[[ ! -e $directory/pods/acme/data/keys/replica.key ]] || fail "the first voting key must be deleted"
run_container acme gateway --network container:acme-replica
in_pod() { nsenter --net --target "$(podman inspect --format '{{.State.Pid}}' acme-replica)" "$@"; }
await "the gateway serves" 60 in_pod etcdctl put acme/greeting hello

say "a new pod starts with the same volume"
podman rm --force dune-replica >/dev/null
prepare dune
start_replica dune
await "dune is ready again" 120 probe dune readinessProbe

say "a new pod with an empty volume waits, until 'recover' is set"
podman rm --force dune-replica >/dev/null
rm -r "$directory/pods/dune/data"
prepare dune
await "dune waits" 60 prints Waiting podman logs dune-prepare
helm upgrade dune "$packages"/*.tgz --reuse-values --set recover=true >/dev/null
prepare dune
start_replica dune
await "dune has recovered" 240 probe dune readinessProbe
await "all replicas vote" 240 prints '"health":"healthy"' podman exec acme-gateway quorate status -o json
prints hello in_pod etcdctl get acme/greeting

say "with gateway.tlsSecret, the gateway serves other pods, if they have a certificate"
mkdir "$directory/tls"
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=authority \
    -keyout "$directory/ca.key" -out "$directory/tls/ca.crt" 2>/dev/null
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=gateway -addext "subjectAltName=IP:${addresses[acme]}" \
    -addext basicConstraints=CA:FALSE -CA "$directory/tls/ca.crt" -CAkey "$directory/ca.key" \
    -keyout "$directory/tls/tls.key" -out "$directory/tls/tls.crt" 2>/dev/null
kubectl create secret generic acme-tls --from-file "$directory/tls"
helm upgrade acme "$packages"/*.tgz --reuse-values --set gateway.tlsSecret=acme-tls >/dev/null
podman rm --force --depend acme-replica >/dev/null
prepare acme
start_replica acme
run_container acme gateway --network container:acme-replica
get=(etcdctl --endpoints "https://${addresses[acme]}:2379" --cacert "$directory/tls/ca.crt" get acme/greeting)
await "the gateway serves with TLS" 60 prints hello "${get[@]}" --cert "$directory/tls/tls.crt" --key "$directory/tls/tls.key"
! "${get[@]}" --command-timeout 1s >/dev/null 2>&1 || fail "the gateway serves a client without a certificate"
