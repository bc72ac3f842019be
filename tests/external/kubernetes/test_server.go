// Package testserver replaces that of Kubernetes: each of its storage tests gets a new Quorate cluster with
// a gateway, in the place of an etcd.
package testserver

import (
	"bufio"
	"net"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// The number of clusters so far. Each uses some of the 200 ports from its first on, and tests use few at once.
var clusters atomic.Int32

// NewTestConfig returns a configuration that RunEtcd ignores.
func NewTestConfig(testing.TB) *embed.Config {
	return embed.NewConfig()
}

// RunEtcd starts a cluster and returns a client of its gateway. Both end with the test.
func RunEtcd(t testing.TB, _ *embed.Config) *kubernetes.Client {
	t.Helper()
	base, err := strconv.Atoi(os.Getenv("BASE_PORT"))
	if err != nil {
		t.Fatal(err)
	}
	port := base + int(clusters.Add(1)-1)%25*200
	cluster := exec.Command(os.Getenv("KUBERNETES_SH"), "gateway")
	cluster.Env = append(os.Environ(), "BASE_PORT="+strconv.Itoa(port))
	cluster.Stderr = os.Stderr
	// The cluster ends when its input does.
	input, err := cluster.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	output, err := cluster.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cluster.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		input.Close()
		cluster.Wait()
	})
	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		t.Fatal("the cluster did not start: ", err)
	}
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{net.JoinHostPort("127.0.0.1", strconv.Itoa(port+12))},
		DialTimeout: 10 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	client.KV = storagetesting.NewKVRecorder(client.KV)
	client.Kubernetes = storagetesting.NewKubernetesRecorder(client.Kubernetes)
	return client
}
