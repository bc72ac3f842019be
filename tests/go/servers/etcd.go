package servers

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

var etcdBinary = sync.OnceValues(func() (string, error) {
	if binary := os.Getenv("ETCD"); binary != "" {
		return binary, nil
	}
	build := exec.Command("go", "tool", "-n", "go.etcd.io/etcd/server/v3")
	build.Stderr = os.Stderr
	path, err := build.Output()
	return strings.TrimSpace(string(path)), err
})

// StartEtcd starts an empty etcd with one member, and returns its address.
func StartEtcd(t testing.TB) string {
	binary, err := etcdBinary()
	Check(t, err)
	directory, host := t.TempDir(), randomLoopbackHost()
	address, peer := host+":21379", "http://"+host+":21380"
	etcd := newProcess(t, directory, "etcd")
	etcd.start(binary, "--data-dir", filepath.Join(directory, "data"), "--log-level", "error", "--unsafe-no-fsync",
		"--listen-client-urls", "http://"+address, "--advertise-client-urls", "http://"+address,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default="+peer,
		// By default, the first election takes up to a second, and a watch reports its progress after ten minutes.
		"--heartbeat-interval", "10", "--election-timeout", "100", "--watch-progress-notify-interval", "1s")
	etcd.awaitHTTP("http://" + address + "/health")
	return address
}
