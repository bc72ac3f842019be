package installation

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	"quorate/tests/servers"
)

func startWithUsers(t *testing.T, further ...string) *servers.Cluster {
	arguments := func(cluster *servers.Cluster) []string {
		return append(withUsers(cluster, "app", "other"), further...)
	}
	return servers.StartCluster(t, servers.Options{Gateways: 1, GatewayArguments: arguments})
}

// Sends JSON on a new connection.
func post(t *testing.T, cluster *servers.Cluster, path, token, body string) *http.Response {
	t.Helper()
	url := "http://" + cluster.Address(gateway) + path
	request := must(http.NewRequestWithContext(patient(t), "POST", url, strings.NewReader(body)))
	if token != "" {
		request.Header.Set("Authorization", token)
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	servers.Check(t, err)
	t.Cleanup(func() { response.Body.Close() })
	return response
}

// Logs in with JSON. The token is empty if that fails.
func logIn(t *testing.T, cluster *servers.Cluster, name, password string) string {
	var answer struct{ Token string }
	response := post(t, cluster, "/v3/auth/authenticate", "", fmt.Sprintf(`{"name":%q,"password":%q}`, name, password))
	servers.Check(t, json.NewDecoder(response.Body).Decode(&answer))
	return answer.Token
}

func requireError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(rpctypes.Error(got), want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// The list comes from etcd's own definitions, so it also has the methods that the gateway may get later.
func allMethods() (paths []string) {
	for _, service := range []*grpc.ServiceDesc{
		&pb.KV_ServiceDesc, &pb.Watch_ServiceDesc, &pb.Lease_ServiceDesc, &pb.Cluster_ServiceDesc,
		&pb.Maintenance_ServiceDesc, &pb.Auth_ServiceDesc, &v3lockpb.Lock_ServiceDesc, &v3electionpb.Election_ServiceDesc,
	} {
		for _, method := range service.Methods {
			paths = append(paths, "/"+service.ServiceName+"/"+method.MethodName)
		}
		for _, stream := range service.Streams {
			paths = append(paths, "/"+service.ServiceName+"/"+stream.StreamName)
		}
	}
	return paths
}

func TestEveryPathToTheDataNeedsAToken(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t, "--consent")
	token := logIn(t, cluster, "app", password)

	// A valid token on a connection does not admit its other calls.
	connection := dial(t, cluster.Address(gateway))
	call := func(path string, pairs ...string) error {
		ctx := metadata.AppendToOutgoingContext(patient(t), pairs...)
		return connection.Invoke(ctx, path, &emptypb.Empty{}, &emptypb.Empty{})
	}
	servers.Check(t, call("/etcdserverpb.Lease/LeaseLeases", "token", token))
	servers.Check(t, call("/etcdserverpb.Lease/LeaseLeases", "authorization", "Bearer "+token))
	open := []string{"/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Cluster/MemberList"}
	for _, path := range allMethods() {
		if !slices.Contains(open, path) {
			requireError(t, path, call(path), rpctypes.ErrUserEmpty)
			requireError(t, path, call(path, "token", token+"A"), rpctypes.ErrInvalidAuthToken)
		}
	}

	for _, path := range []string{
		"/v3/kv/put", "/v3beta/kv/put", "/v3/watch", "/v3/auth/authenticate/../../kv/put", "/quorate/v1/kv/put",
		"/quorate/v1/verify", "/quorate/v1/policies", "/quorate/v1/consent/wait",
	} {
		for token, want := range map[string]string{"": "user name is empty", "forged": "invalid auth token"} {
			response := post(t, cluster, path, token, `{"key":"YQ=="}`)
			if text := string(must(io.ReadAll(response.Body))); response.StatusCode < 400 || !strings.Contains(text, want) {
				t.Errorf("%s with the token %q: %s %s", path, token, response.Status, text)
			}
		}
	}
	for _, path := range []string{"/v3/kv/put", "/quorate/v1/kv/put"} {
		if response := post(t, cluster, path, token, `{"key":"YQ=="}`); response.StatusCode != http.StatusOK {
			t.Errorf("%s with a token: %s", path, response.Status)
		}
	}
	if item := must(connectAs(t, cluster, "app").Get(patient(t), "a")).Kvs[0]; item.Version != 2 {
		t.Errorf("the key was written %d times, but only two requests had a token", item.Version)
	}
}

func TestWrongPasswordLooksLikeAnUnknownUser(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t)
	auth := pb.NewAuthClient(dial(t, cluster.Address(gateway)))
	for name, guess := range map[string]string{"app": "wrong", "other": "", "hunter2": password} {
		_, err := auth.Authenticate(patient(t), &pb.AuthenticateRequest{Name: name, Password: guess})
		requireError(t, name, err, rpctypes.ErrAuthFailed)
	}
	awaitLog(t, cluster, "wrong password for app")
	awaitLog(t, cluster, "unknown user")
	if log := cluster.Log(gateway); strings.Contains(log, "hunter2") || strings.Contains(log, password) {
		t.Error("the log has a password")
	}
	if count := cluster.Metric(gateway, "quorate_gateway_denials_total", `cause="login"`); count != 3 {
		t.Errorf("%v of the 3 failures have the same label", count)
	}
}

func TestRemovalEndsTokensAndStreamsOfOnlyThatUser(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t)
	ctx := patient(t)
	removed := connectAs(t, cluster, "app")
	remaining := connectAs(t, cluster, "other")
	watch := removed.Watch(ctx, "a", clientv3.WithCreatedNotify())
	<-watch
	token := logIn(t, cluster, "app", password)
	jsonWatch := post(t, cluster, "/v3/watch", token, `{"create_request":{"key":"YQ=="}}`)
	// Unlike etcd's client, this stream would not hide a closed connection.
	otherCtx := metadata.AppendToOutgoingContext(ctx, "token", logIn(t, cluster, "other", password))
	renewals := must(pb.NewLeaseClient(dial(t, cluster.Address(gateway))).LeaseKeepAlive(otherCtx))

	locks := func(client *clientv3.Client) v3lockpb.LockClient {
		return v3lockpb.NewLockClient(client.ActiveConnection())
	}
	queue := func() int64 { return must(remaining.Get(ctx, "lock/", clientv3.WithPrefix())).Count }
	must(locks(remaining).Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(must(remaining.Grant(ctx, 3600)).ID)}))
	go locks(removed).Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(must(removed.Grant(ctx, 3600)).ID)})
	servers.Await(t, "the user waits for the lock", func() bool { return queue() == 2 })

	cluster.Run("user", "remove", "app", "--users", "users")

	ended := <-watch
	requireError(t, "the watch", ended.Err(), rpctypes.ErrAuthFailed)
	if _, err := io.ReadAll(jsonWatch.Body); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("the watch with JSON has ended with %v", err)
	}
	servers.Await(t, "the user has left the lock's queue", func() bool { return queue() == 1 })
	servers.Check(t, renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	must(renewals.Recv())

	withUsers(cluster, "app")
	servers.Await(t, "the user can log in again", func() bool { return logIn(t, cluster, "app", password) != "" })
	if response := post(t, cluster, "/v3/lease/leases", token, ""); response.StatusCode != http.StatusUnauthorized {
		t.Errorf("the token from before the removal: %s", response.Status)
	}
}

func TestBrokenFileKeepsTheUsers(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t)
	writeFile(cluster.Path("users"), []byte("app:oops\n"))
	awaitLog(t, cluster, "line 1 of")
	must(connectAs(t, cluster, "other").Get(patient(t), "a"))
}

func TestExpiredTokenLastsOnlyOnItsConnection(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t, "--token-lifetime", "2s")
	client := connectAs(t, cluster, "app")
	connection := dial(t, cluster.Address(gateway))
	token := must(pb.NewAuthClient(connection).Authenticate(patient(t), &pb.AuthenticateRequest{Name: "app", Password: password})).Token
	servers.Await(t, "the token has expired", func() bool {
		return post(t, cluster, "/v3/lease/leases", token, "").StatusCode == http.StatusUnauthorized
	})
	ctx := metadata.AppendToOutgoingContext(patient(t), "token", token)
	must(pb.NewLeaseClient(connection).LeaseLeases(ctx, &pb.LeaseLeasesRequest{}))

	// On a new connection, etcd's client logs in again by itself.
	cluster.Kill(gateway)
	cluster.Start(gateway)
	// That is more than a stranger may send.
	var puts errgroup.Group
	for range 50 {
		puts.Go(func() error {
			_, err := client.Put(t.Context(), "a", strings.Repeat("x", 20_000))
			return err
		})
	}
	servers.Check(t, puts.Wait())
}

func TestLifetimeBindsTokensThatWereIssuedWithoutOne(t *testing.T) {
	t.Parallel()
	cluster := servers.StartCluster(t, servers.Options{Gateways: 2, GatewayArguments: func(cluster *servers.Cluster) []string {
		return withUsers(cluster, "app")
	}})
	lenient := servers.Gateway(1)
	login := &pb.AuthenticateRequest{Name: "app", Password: password}
	ofOtherGateway := must(pb.NewAuthClient(dial(t, cluster.Address(lenient))).Authenticate(patient(t), login)).Token
	earlier := logIn(t, cluster, "app", password)

	cluster.Kill(gateway)
	cluster.AddGatewayArguments("--token-lifetime", "1s")
	cluster.Start(gateway)
	for _, token := range []string{ofOtherGateway, earlier} {
		servers.Await(t, "the token has expired", func() bool {
			return post(t, cluster, "/v3/lease/leases", token, "").StatusCode == http.StatusUnauthorized
		})
		ctx := metadata.AppendToOutgoingContext(patient(t), "token", token)
		must(pb.NewLeaseClient(dial(t, cluster.Address(lenient))).LeaseLeases(ctx, &pb.LeaseLeasesRequest{}))
	}
}

func TestFirstCallsOfAConnectionMayBeManyAndLarge(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t)
	ctx := metadata.AppendToOutgoingContext(patient(t), "token", logIn(t, cluster, "app", password))
	kv := pb.NewKVClient(dial(t, cluster.Address(gateway)))
	var calls errgroup.Group
	for range 50 {
		calls.Go(func() error {
			_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 30_000)})
			return err
		})
	}
	servers.Check(t, calls.Wait())
}

func TestConcurrentCommandsLoseNoChange(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "users")
	user := func(arguments ...string) *exec.Cmd {
		command := exec.Command(os.Getenv("QUORATE"), slices.Concat([]string{"user"}, arguments, []string{"--users", file})...)
		command.Stdin = strings.NewReader(password)
		return command
	}
	names := strings.Fields("a b c d e f g h")
	var commands errgroup.Group
	for _, name := range names {
		commands.Go(user("add", name).Run)
	}
	servers.Check(t, commands.Wait())
	if listed := strings.Fields(string(must(user("list").Output()))); !slices.Equal(listed, names) {
		t.Errorf("the users are %v", listed)
	}
	if mode := must(os.Stat(file)).Mode(); mode != 0o600 {
		t.Errorf("the file has the mode %v", mode)
	}
}
