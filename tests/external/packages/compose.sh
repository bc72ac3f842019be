# shellcheck shell=bash
. tests/external/packages/common.sh

load_image
podman system service --time 0 "unix://$directory/podman.sock" >"$directory/log-podman" 2>&1 &
pids[0]=$!
await "podman serves" 30 test -S "$directory/podman.sock"
compose() {
    DOCKER_HOST=unix://$directory/podman.sock docker-compose --progress quiet \
        --file "$directory/tarball/share/quorate/compose.yaml" "$@"
}

say "starting the trial"
compose up --detach
await "the gateway serves" 120 etcdctl put greeting hello
await "the cluster is healthy" 120 prints '"health":"healthy"' compose exec -T gateway quorate status -o json
! ss --no-header --listening --tcp --numeric | awk '{print $4}' | grep -v '^127\.0\.0\.1:' ||
    fail "these ports are open to other hosts"

say "the console needs the token from its log"
await "the console serves" 60 prints "#token=" compose logs console
token=$(compose logs console | sed -n 's/.*#token=\([0-9a-f]*\).*/\1/p' | tail -n 1)
prints "<html" curl --silent 127.0.0.1:7300/
! curl --fail --silent 127.0.0.1:7300/api/cluster || fail "the console answers without a token"
await "the console shows the cluster" 60 \
    prints dune curl --silent --header "Authorization: Bearer $token" 127.0.0.1:7300/api/cluster

say "Prometheus finds no alert, and then a stopped replica"
"$QUORATE" config prometheus 127.0.0.1 --dir "$directory" &>/dev/null
sed -i -e "s|^rule_files: .*|rule_files: [$directory/tarball/share/quorate/prometheus/alerts.yml]|; s|:742|:2379|" \
    -e '/job_name: quorate-ledger/,$d; s/15s/1s/; s/"127.0.0.1:7200"/&, "127.0.0.1:7201", "127.0.0.1:7202", "127.0.0.1:7203"/' \
    "$directory/prometheus.yml"
prometheus --config.file "$directory/prometheus.yml" --storage.tsdb.path "$directory/tsdb" \
    --web.listen-address 127.0.0.1:9090 >"$directory/log-prometheus" 2>&1 &
pids[1]=$!
has_result() {
    curl --fail --silent 127.0.0.1:9090/api/v1/query --data-urlencode "query=$1" | jq --exit-status '.data.result[0]'
}
await "all targets are scraped" 60 has_result 'sum(count_over_time(up[1m]) > 2 and up == 1) and count(up == 1) == 5'
await "no alert is pending" 60 has_result 'absent(ALERTS)'
etcdctl get greeting >/dev/null
compose stop replica-0
etcdctl put greeting again >/dev/null
await "the alerts notice it" 60 has_result 'ALERTS{alertname="QuorateReplicaDown", instance="127.0.0.1:7200"}'
await "its peers notice it" 60 has_result 'count(ALERTS{alertname="QuoratePeerMissing"}) == 3'

say "each query of the dashboard has a result"
# shellcheck disable=SC2016
jq -r '.panels[].targets[]?.expr' "$directory/tarball/share/quorate/grafana/quorate.json" |
    sed 's/\$instance\|\$gateway/.+/g; s/\$__rate_interval/1m/g' >"$directory/queries"
while read -r query; do
    # A healthy cluster need not reject any message.
    [[ $query != *rejected_messages* ]] || query="$query or vector(0)"
    await "$query" 30 has_result "$query"
done <"$directory/queries"

say "the data outlives the containers"
compose down
compose up --detach
await "the gateway serves again" 120 prints again etcdctl get greeting
compose down --volumes
