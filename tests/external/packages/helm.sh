# shellcheck shell=bash
# Follows config/helm/README.md.
: "${packages:?run tests/external/packages/run.sh}"
. tests/external/support.sh
. tests/external/packages/kubelet.sh
repository=$PWD chart=$(echo "$packages"/*.tgz) parties=(acme bolt cora dune)
mkdir -p "$packages/../kubelet" && mount -t tmpfs -o mode=755 tmpfs "$packages/../kubelet" && cd "$packages/../kubelet" || exit
directory=$PWD await_pause=1
touch log-none
git -C "$repository" archive "$(tail -n 1 "$repository/tests/releases.txt" | cut -d ' ' -f 2):config/helm/quorate" --prefix previous/ | tar -x
trap '(($? == 0)) || { kubectl get pods; kubectl get events | tail; tail -n 5 logs/kubelet logs/node/pods/*/*/*.log; } >&2' EXIT
tar --extract --file "$packages"/quorate-[0-9]*.tar.gz --strip-components 1 --wildcards "*/bin/quorate"
QUORATE=$directory/bin/quorate
version=$(helm show chart "$chart" | sed -n 's/^version: //p')
isolate
start_node

prints() { [[ $("${@:2}" 2>&1) == *"$1"* ]]; }
setting() { sed -n "s/^$1 = //p" "$2" | tr -d '"'; }
rolled_out() { kubectl rollout status "$1" --timeout 240s >/dev/null; }
upgrade() { helm upgrade "$1" "$chart" --reset-then-reuse-values "${@:2}" >/dev/null; }
waits() { await "$1 waits for a key" 180 prints Waiting kubectl logs "$1-0" -c prepare; }
receive() { kubectl exec -i "$1-0" -c prepare -- quorate volume receive "$2" <"$1/$3"; }
application() { kubectl exec deployment/billing -c billing -- etcdctl --command-timeout 60s "$@"; }
healthy() {
    await "$1" 240 prints '"health":"healthy"' "$QUORATE" status -o json --config acme/config/client.toml
    kubectl wait --for condition=Ready pod --selector app.kubernetes.io/component=replica --timeout 120s >/dev/null
}
drain() { kubectl drain node --pod-selector app.kubernetes.io/component=replica --timeout 20s 2>&1 || true; }

create_parties() {
    for party in "${parties[@]}"; do
        "$QUORATE" party new "$party" --address "$party.quorate.svc.cluster.local:$1" --dir "$party" >/dev/null
    done
}

# The smaller request lets all pods fit on two cores.
install_replica() {
    kubectl create secret generic "$1-replica" --from-file "$1/keys/replica-tls.key"
    helm install "$1" "$chart" --set "image.repository=localhost/quorate,image.tag=$version" --set-file "cluster=$1/config/cluster.toml" \
        --set-string "clusterId=$(setting cluster_id "$1/config/replica.toml")" \
        --set "replica.id=$(setting id "$1/config/replica.toml"),replica.secret=$1-replica" \
        --set "replica.address=$(setting address "$1/config/replica.toml"),replica.resources.requests.cpu=100m" >/dev/null
}

join_and_install() {
    for party in "${parties[@]}"; do
        "$QUORATE" party join out/cluster.toml --dir "$party" >/dev/null
        install_replica "$party"
    done
    for party in "${parties[@]}"; do waits "$party"; done
}

say "with the previous release's chart, the founders agree on a wrong port, and correct it after the first start"
current_chart=$chart chart=$directory/previous
create_parties 7101
"$QUORATE" party assemble ./*.party --name trade --dir out >/dev/null
join_and_install
for party in "${parties[@]}"; do receive "$party" first-key keys/replica.key; done
for party in "${parties[@]}"; do
    await "$party has started" 120 prints started kubectl logs "$party-0"
    sed -i s/:7101/:7100/ "$party/config/cluster.toml"
    upgrade "$party" --set-file "cluster=$party/config/cluster.toml"
done
healthy "the cluster is founded"

say "the chart is upgraded, rolled back, and upgraded again"
kubectl create secret generic bolt-client --from-file bolt/keys/client.key --from-file bolt/keys/client-tls.key
upgrade bolt --set gateway.enabled=true,gateway.clientId=1,gateway.secret=bolt-client,gateway.resources.requests.cpu=10m
chart=$current_chart
settled() {
    rolled_out "statefulset/$1"
    healthy "$1 has its new chart"
}
upgrade bolt
settled bolt
kubectl get service bolt-metrics bolt-gateway-metrics >/dev/null
helm rollback bolt >/dev/null
settled bolt
! kubectl get service bolt-metrics &>/dev/null || fail "the rollback has kept a new Service"
# With this option, the chart lacks its new defaults.
helm upgrade bolt "$chart" --reuse-values >/dev/null
settled bolt
rolled_out deployment/bolt-gateway
kubectl exec deployment/bolt-gateway -- quorate put bolt/greeting hello
upgrade bolt --set gateway.enabled=false
for party in acme cora dune; do
    upgrade "$party" --set recover=true
    settled "$party"
done

say "the other services have pods of their own, and cannot stop the replica"
replica=$(kubectl get pod acme-0 --output 'jsonpath={.metadata.uid}')
for client in acme-app backup monitor; do
    kubectl create secret generic "acme-${client#acme-}" \
        --from-file "client.key=acme/keys/$client.key" --from-file "client-tls.key=acme/keys/$client-tls.key"
done
options=(--set "podDisruptionBudget.enabled=true,podDisruptionBudget.minAvailable=3,snapshots.every=20s,snapshots.keep=2")
for service in gateway:app ledger:backup snapshots:backup monitor:monitor; do
    options+=(--set "${service%:*}.enabled=true,${service%:*}.secret=acme-${service#*:}")
done
upgrade acme "${options[@]}"
rolled_out deployment/acme-gateway
kubectl exec deployment/acme-gateway -- quorate put acme/greeting hello
for exported in acme-metrics:7200/quorate_is_ready acme-gateway-metrics:7400/quorate_gateway_has_quorum acme-monitor:7400/quorate_cluster_is_healthy; do
    await "$exported" 120 prints "${exported#*/} 1" curl --silent "${exported%/*}/metrics"
done
upgrade acme --set gateway.tlsSecret=acme-tls,gateway.clientCaSecret=acme-client-ca
address=$(kubectl get service acme-gateway --output 'jsonpath={.spec.clusterIP}')
mkdir tls
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=authority -keyout ca.key -out tls/ca.crt 2>/dev/null
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=gateway -addext "subjectAltName=IP:$address,DNS:acme-gateway.quorate.svc" \
    -addext basicConstraints=CA:FALSE -CA tls/ca.crt -CAkey ca.key -keyout tls/tls.key -out tls/tls.crt 2>/dev/null
kubectl create secret generic acme-tls --from-file tls
kubectl create secret generic acme-client-ca --from-file tls/ca.crt
get=(etcdctl --endpoints "https://$address:2379" --cacert tls/ca.crt get acme/greeting)
await "the gateway serves with TLS" 240 prints hello "${get[@]}" --cert tls/tls.crt --key tls/tls.key
! "${get[@]}" --command-timeout 1s &>/dev/null || fail "the gateway serves a client without a certificate"
prints https://acme-gateway.quorate.svc:2379 etcdctl --endpoints "https://$address:2379" --cacert tls/ca.crt \
    --cert tls/tls.crt --key tls/tls.key member list || fail "the gateway does not advertise its Service"
"$QUORATE" user add app --users users <<<"correct horse"
kubectl create secret generic acme-users --from-file users
upgrade acme --set gateway.usersSecret=acme-users,gateway.passwordsOnly=true
await "the gateway serves with a password" 240 prints hello "${get[@]}" --user "app:correct horse"
! "${get[@]}" --user app:wrong &>/dev/null || fail "the gateway serves a client with a wrong password"
prints "$replica" kubectl get pod acme-0 --output json || fail "the replica has restarted"
! prints acme-app kubectl get pod acme-0 --output json || fail "the replica's pod has the client's keys"

say "an application writes through its sidecar from now on"
kubectl create secret generic billing-quorate --from-file bolt/keys/client.key --from-file bolt/keys/client-tls.key
kubectl create configmap quorate-cluster --from-file bolt/config/cluster.toml
sed "s/cluster_id = .*/$(grep ^cluster_id bolt/config/client.toml)/; s|localhost/billing|&:1|" \
    "$repository/config/helm/sidecar.yaml" | kubectl apply --filename -
rolled_out deployment/billing
await "a read through the sidecar" 60 prints hello application get acme/greeting
write() {
    for ((n = 0; ; n++)); do
        [[ ! -e stop ]] || return 0
        if application put "bolt/n/$n" x >/dev/null; then echo "bolt/n/$n" >>written; else echo "$n" >>failed; fi
    done
}
daemon write
writer=$!

say "a drain evicts one replica, and none while another has no pod"
[[ $(drain | grep -c 'evicted$') == 1 ]] || fail "a drain must evict exactly one replica"
kubectl uncordon node
healthy "the evicted replica is back"
kubectl scale statefulset dune --replicas 0
kubectl wait --for delete pod/dune-0 --timeout 120s
await "the budget has noticed it" 60 prints '"currentHealthy": 3' kubectl get pdb acme --output json
! prints " evicted" drain || fail "a drain has taken the quorum"
kubectl uncordon node
kubectl scale statefulset dune --replicas 1
healthy "the stopped replica is back"

for party in "${parties[@]}"; do
    upgrade "$party" --set-string podAnnotations.round=1
    rolled_out "statefulset/$party"
    healthy "$party has restarted"
done

say "a pod with a new volume waits, until its operator permits a recovery"
kubectl delete pvc data-dune-0 --wait=false
kubectl delete pod dune-0
waits dune
kubectl exec dune-0 -c prepare -- quorate member recover
rolled_out statefulset/dune
healthy "dune has recovered"

say "a replica is replaced"
as_party() { "$QUORATE" "${@:2}" --config "$1/config/client.toml" --admin-key "$1/keys/admin.key" -o json; }
fingerprint=$("$QUORATE" member new --dir echo --cluster acme/config/cluster.toml --id 4 \
    --address echo.quorate.svc.cluster.local:7100 -o json | jq --raw-output .fingerprint)
digest=$(as_party dune member replace 3 replica-4.member --fingerprint "$fingerprint" | jq --raw-output .digest)
for party in bolt cora; do as_party "$party" proposal approve dune/1 --digest "$digest" >/dev/null; done
install_replica echo
waits echo
receive echo first-key keys/replica.key
await "the old replica has stopped" 300 prints "stopped: " kubectl logs dune-0 --previous
helm uninstall dune
kubectl delete pvc data-dune-0
healthy "the new replica votes"

touch stop
wait "$writer"
kubectl delete pod --selector app.kubernetes.io/component=replica
healthy "all deleted pods are back"
application get --prefix --keys-only bolt/n/ | sort >stored
[[ -s written && -z $(sort written | comm -23 - stored) ]] || fail "acknowledged writes are missing"
[[ ! -e failed ]] || fail "$(wc -l <failed) writes failed while only one replica was down"
say "all $(wc -l <written) writes were acknowledged, and are stored"

say "the ledger and a snapshot have the last write"
last=$(tail -n 1 written)
await "the ledger has it" 120 prints "\"$last\"" kubectl exec acme-ledger-0 -- \
    quorate ledger show /var/lib/quorate/ledger --key "$last"
kubectl exec acme-ledger-0 -- quorate ledger verify /var/lib/quorate/ledger --require-from 1 >/dev/null
prints quorate_snapshot_time_seconds curl --silent acme-snapshots:7400/metrics
saved() { kubectl logs acme-snapshots-0 | grep --count '^Saved'; }
has_saved() { (($(saved) >= $1)); }
# The next one may have begun before the last write.
await "two more snapshots" 240 has_saved $(($(saved) + 2))
mkdir restored
cp "$(find volumes -name '*.snapshot' | sort | tail -n 1)" restored/old.snapshot

say "the restored cluster takes its first keys only after its state"
helm uninstall acme bolt cora echo
kubectl delete deployment billing
kubectl delete pvc,secret --all
cd restored || exit
create_parties 7100
for target in out "${parties[@]}"; do
    "$QUORATE" snapshot restore old.snapshot --cluster ../acme/config/cluster.toml --cluster-id "$(setting cluster_id ../acme/config/replica.toml)" \
        --name trade --party ./*.party --dir "$target" >/dev/null
done
join_and_install
for party in "${parties[@]}"; do
    prints base-state receive "$party" first-key keys/replica.key || fail "the key was accepted without the state"
    receive "$party" base-state config/base.state
    receive "$party" first-key keys/replica.key
done
healthy "the restored cluster runs"
"$QUORATE" get "$last" --config acme/config/client.toml
