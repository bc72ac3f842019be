package installation

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/servers"
)

// Returns the status and the text of a page.
func page(address, path string) string {
	response := must(new(http.Transport).RoundTrip(must(http.NewRequest("GET", "http://"+address+path, nil))))
	defer response.Body.Close()
	return fmt.Sprint(response.StatusCode, " ", string(must(io.ReadAll(response.Body))))
}

func TestHealthyGatewayAnswersLikeEtcd(t *testing.T) {
	t.Parallel()
	etcd := servers.StartEtcd(t)
	ours := servers.StartCluster(t, servers.Options{Gateways: 1}).Address(gateway)
	for _, path := range []string{
		"/health", "/health?serializable=true&exclude=NOSPACE", "/livez?verbose=true", "/livez/serializable_read", "/readyz",
		"/readyz/linearizable_read?verbose", "/readyz/data_corruption", "/readyz/non_learner",
		"/readyz?verbose&exclude=data_corruption&exclude=non_learner&exclude=serializable_read",
	} {
		// On a slow machine, either may be unhealthy for a moment.
		servers.Await(t, path+" is the same as in etcd", func() bool { return page(ours, path) == page(etcd, path) })
	}

	for _, address := range []string{etcd, ours} {
		kv := pb.NewKVClient(dial(t, address))
		_, err := kv.Range(patient(t), &pb.RangeRequest{Key: []byte("a"), SortOrder: 7})
		requireError(t, address, err, rpctypes.ErrInvalidSortOption)
		must(kv.Put(patient(t), &pb.PutRequest{Key: []byte("a")}))
	}
	// Each series that claims one of etcd's names exists there, with the same labels.
	series := func(address string) []string {
		return regexp.MustCompile(`(?m)^(etcd_|process_|grpc_server_(started|handled))\S+`).FindAllString(page(address, "/metrics"), -1)
	}
	control := series(etcd)
	for _, name := range series(ours) {
		if !slices.Contains(control, name) {
			t.Errorf("etcd has no series %s", name)
		}
	}
}

// These are the conditions of etcd's usual alerts: etcdDatabaseQuotaLowSpace, etcdNoLeader and
// etcdHighNumberOfFailedGRPCRequests.
func TestAlertsOfEtcdNoticeAFullStoreAndAnOutage(t *testing.T) {
	t.Parallel()
	const quota = 1 << 20
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1, Settings: map[string]string{"data_bytes": fmt.Sprint(quota)}})
	address := cluster.Address(gateway)
	client := connect(t, clientv3.Config{Endpoints: []string{address}})
	ctx := patient(t)
	metric := func(name string, labels ...string) float64 { return cluster.Metric(gateway, name, labels...) }
	awaitCall := func(method, code string, call func()) {
		t.Helper()
		servers.Await(t, method+" is counted with "+code, func() bool {
			call()
			return metric("grpc_server_handled_total", `grpc_method="`+method+`"`, `grpc_code="`+code+`"`) > 0
		})
	}
	if status := must(client.Status(ctx, address)); status.DbSizeQuota != quota {
		t.Errorf("the status has the quota %d", status.DbSizeQuota)
	}

	for key := 0; ; key++ {
		if _, err := client.Put(ctx, fmt.Sprint(key), strings.Repeat("x", 20_000)); err != nil {
			requireError(t, "the last put", err, rpctypes.ErrNoSpace)
			break
		}
	}
	awaitCall("Put", "ResourceExhausted", func() {})
	servers.Await(t, "the metrics show a full store", func() bool {
		return metric("etcd_mvcc_db_total_size_in_bytes") > 0.95*quota && metric("etcd_server_quota_backend_bytes") == quota
	})
	if metric("etcd_server_has_leader") != 1 || metric("process_resident_memory_bytes") < 1<<20 {
		t.Error("the gateway reports no leader, or no memory")
	}

	<-client.Watch(clientv3.WithRequireLeader(ctx), "a", clientv3.WithCreatedNotify())
	cluster.Kill(2)
	cluster.Kill(3)
	servers.Await(t, "there is no leader", func() bool { return strings.Contains(page(address, "/metrics"), "\netcd_server_has_leader 0\n") })
	awaitCall("Watch", "Unavailable", func() {})
	awaitCall("DeleteRange", "DeadlineExceeded", func() {
		impatient, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		client.Delete(impatient, "a")
	})
	// A client of JSON does not tell its timeout.
	awaitCall("LeaseLeases", "Unavailable", func() {
		impatient := http.Client{Timeout: time.Second, Transport: new(http.Transport)}
		impatient.Post("http://"+address+"/v3/lease/leases", "", nil)
	})
	for path, want := range map[string]string{
		"/health?exclude=NOSPACE":                   "503",
		"/readyz":                                   "503",
		"/readyz/linearizable_read":                 "503",
		"/readyz?exclude=linearizable_read":         "200",
		"/livez":                                    "200",
		"/health?exclude=NOSPACE&serializable=true": "200",
	} {
		if got := page(address, path); !strings.HasPrefix(got, want) {
			t.Errorf("%s without a quorum: %s", path, got)
		}
	}
}
