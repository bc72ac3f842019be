// What callers without a password, and the files of other users, can do to a gateway.

package installation

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"quorate/tests/servers"
)

// The checklist plans 512 MiB for a gateway, of which the mirror may take half.
const plannedBytes = 256 << 20

// The bytes of a connection that sends many requests with as many headers as possible, and never takes a response.
func burst(method, path, token string, requests int, body []byte) []byte {
	sent := bytes.NewBufferString(http2.ClientPreface)
	framer := http2.NewFramer(sent, nil)
	framer.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1})
	framer.WriteSettingsAck()
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for request := range requests {
		block.Reset()
		add := func(name, value string) { encoder.WriteField(hpack.HeaderField{Name: name, Value: value}) }
		add(":method", method)
		add(":scheme", "https")
		add(":authority", "gateway")
		add(":path", path)
		add("content-type", "application/grpc")
		add("token", token)
		for index := range 95 {
			add(fmt.Sprint("h", index), "")
		}
		stream := uint32(2*request + 1)
		framer.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: block.Bytes(), EndHeaders: true})
		for rest := body; len(rest) > 0; rest = rest[min(len(rest), 16_000):] {
			framer.WriteData(stream, false, rest[:min(len(rest), 16_000)])
		}
	}
	return sent.Bytes()
}

// Keeps up to 2,000 connections open for a while, each of which has sent the same bytes.
func occupy(address string, config *tls.Config, sent []byte) {
	const workers = 16
	end := time.Now().Add(20 * time.Second)
	var running sync.WaitGroup
	for range workers {
		running.Go(func() {
			var open [2_000 / workers]net.Conn
			for count := 0; time.Now().Before(end); count++ {
				connection, err := tls.DialWithDialer(&net.Dialer{Deadline: end}, "tcp", address, config)
				if err != nil {
					continue
				}
				defer connection.Close()
				go connection.Write(sent)
				if oldest := open[count%len(open)]; oldest != nil {
					oldest.Close()
				}
				open[count%len(open)] = connection
			}
		})
	}
	running.Wait()
}

func peakBytes(cluster *servers.Cluster) (kilobytes int) {
	status := must(os.ReadFile(fmt.Sprintf("/proc/%d/status", cluster.Pid(gateway))))
	_, peak, _ := strings.Cut(string(status), "VmHWM:")
	must(fmt.Sscan(peak, &kilobytes))
	return kilobytes << 10
}

func TestStrangersStayWithinThePlannedMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("only a release build accepts enough connections")
	}
	const login = "/etcdserverpb.Auth/Authenticate"
	unfinished := []byte("\x00\x00\x00\x10\x00x")
	for name, attack := range map[string]func(expired string) []byte{
		"UnfinishedLogins": func(string) []byte { return burst("POST", login, "", 32, unfinished) },
		"UnreadMetrics":    func(string) []byte { return burst("GET", "/metrics", "", 32, nil) },
		"ExpiredToken":     func(expired string) []byte { return burst("POST", login, expired, 1_000, unfinished) },
		"LargeLogins": func(expired string) []byte {
			return burst("POST", "/v3/auth/authenticate", expired, 4, bytes.Repeat([]byte(" "), 960_000))
		},
	} {
		t.Run(name, func(t *testing.T) {
			ca := newAuthority("ca")
			cluster := startWithTLSAndUsers(t, ca, "--token-lifetime", "1s")
			address := cluster.Address(gateway)
			honest := clientv3.Config{Endpoints: []string{"https://" + address}, TLS: ca.client(), Username: "app", Password: password}
			token := must(connect(t, honest).Authenticate(patient(t), "app", password)).Token

			// A connection that shows the token before it has expired is no stranger, and may hold far more.
			time.Sleep(3 * time.Second)
			occupy(address, ca.client(), attack(token))

			t.Logf("the gateway has needed %d MiB", peakBytes(cluster)>>20)
			if peakBytes(cluster) > plannedBytes {
				t.Error("that is more than planned")
			}
			must(connect(t, honest).Put(patient(t), "a", "1"))
		})
	}
}

func TestMetricsAreHiddenFromWebPages(t *testing.T) {
	t.Parallel()
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1})
	request := must(http.NewRequest("GET", "http://"+cluster.AdminAddress(gateway)+"/metrics", nil))
	for host, expected := range map[string]int{"localhost": http.StatusOK, "rebound.example": http.StatusForbidden} {
		request.Host = host
		response := must((&http.Transport{}).RoundTrip(request))
		response.Body.Close()
		if response.StatusCode != expected {
			t.Errorf("%s gets %s", host, response.Status)
		}
	}
}

func TestWeakSecretsAreRefused(t *testing.T) {
	t.Parallel()
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1})
	refuses := func(why, input string, arguments ...string) {
		t.Helper()
		command := exec.CommandContext(patient(t), os.Getenv("QUORATE"), arguments...)
		command.Stdin = strings.NewReader(input)
		if output, err := command.CombinedOutput(); err == nil || !strings.Contains(string(output), why) {
			t.Errorf("%v: %v: %s", arguments, err, output)
		}
	}
	refuses("8 to 1024 bytes", "1234567", "user", "add", "app", "--users", cluster.Path("users"))

	serve := []string{"gateway", "--config", cluster.Config(gateway), "--listen", "127.0.0.1:0"}
	serve = append(serve, withUsers(cluster, "app")...)
	serve = append(serve, withCertificate(cluster, newAuthority("ca").issue("127.0.0.1"))...)
	for _, option := range []string{"--users", "--tls-key"} {
		file := serve[slices.Index(serve, option)+1]
		for _, mode := range []os.FileMode{0o604, 0o660} {
			servers.Check(t, os.Chmod(file, mode))
			refuses("chmod 600 "+file, "", serve...)
		}
		servers.Check(t, os.Chmod(file, 0o640))
	}
}
