// Floods below the level of requests (LI-8, LI-9), and honest clients that look a little like them.

package installation

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/http2"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"quorate/tests/servers"
)

func startWithTLSAndUsers(t *testing.T, ca authority, arguments ...string) *servers.Cluster {
	return servers.StartCluster(t, servers.Options{Gateways: 1, GatewayArguments: func(cluster *servers.Cluster) []string {
		return slices.Concat(withUsers(cluster, "app"), withCertificate(cluster, ca.issue(cluster.Host())), arguments)
	}})
}

func startWithClientCertificates(t *testing.T, ca authority) *servers.Cluster {
	return servers.StartCluster(t, servers.Options{Gateways: 1, GatewayArguments: func(cluster *servers.Cluster) []string {
		return append(withCertificate(cluster, ca.issue(cluster.Host())),
			"--tls-client-ca", writePEM(cluster.Path("ca.crt"), "CERTIFICATE", ca.own.Leaf.Raw))
	}})
}

// Puts each byte into a TLS record of its own.
type tinyRecords struct{ net.Conn }

func (c tinyRecords) Write(bytes []byte) (int, error) {
	for index := range bytes {
		if _, err := c.Conn.Write(bytes[index : index+1]); err != nil {
			return index, err
		}
	}
	return len(bytes), nil
}

// Sends frames that HTTP/2 ignores, until the connection ends.
func floodWithTinyRecords(connection net.Conn) {
	const unknownType = 0xee
	defer connection.Close()
	connection.SetDeadline(time.Now().Add(servers.Patience))
	framer := http2.NewFramer(tinyRecords{connection}, nil)
	for err := framer.WriteSettings(); err == nil; {
		err = framer.WriteRawFrame(unknownType, 0, 0, make([]byte, 16_000))
	}
}

func TestCallerWithTinyRecordsIsDisconnectedAndNamed(t *testing.T) {
	ca := newAuthority("ca")
	cluster := startWithClientCertificates(t, ca)
	config := ca.client(ca.issue("10.0.0.1"))
	attacker := must(tls.Dial("tcp", cluster.Address(gateway), config))
	must(io.WriteString(attacker, http2.ClientPreface))
	floodWithTinyRecords(attacker)

	awaitLog(t, cluster, `cause="flood" peer=`+attacker.LocalAddr().String())
	// Others at the same address are still served.
	must(fetchVersion(t, "https://"+cluster.Address(gateway), config))
}

// run.sh runs this alone. On a busy machine, the flood would not get enough CPU time to be throttled.
func TestStrangerThatKeepsReconnectingGetsASmallShare(t *testing.T) {
	// Strangers may have an eighth of a core.
	const maxShare = 0.3
	ca := newAuthority("ca")
	cluster := startWithTLSAndUsers(t, ca)
	from := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("127.1.0.1")}}
	dialer := tls.Dialer{NetDialer: from, Config: ca.client()}
	address := cluster.Address(gateway)
	var attackers sync.WaitGroup
	t.Cleanup(attackers.Wait)
	for range 16 {
		attackers.Go(func() {
			for t.Context().Err() == nil {
				if connection, err := dialer.DialContext(t.Context(), "tcp", address); err == nil {
					io.WriteString(connection, "GET /metrics HTTP/1.0\r\n\r\n")
					io.Copy(io.Discard, connection)
					connection.Close()
				}
			}
		})
	}

	cpuSeconds := func() (seconds float64) {
		servers.Await(t, "the gateway serves its metrics", func() bool {
			seconds = cluster.Metric(gateway, "process_cpu_seconds_total")
			return seconds > 0
		})
		return seconds
	}

	// The gateway names the address when its reserve is used up.
	awaitLog(t, cluster, "address=127.1.0.1")
	began := time.Now()
	before := cpuSeconds()
	time.Sleep(3 * time.Second)
	share := (cpuSeconds() - before) / time.Since(began).Seconds()
	t.Logf("the gateway uses %.2f cores", share)
	if share > maxShare {
		t.Error("the flood is not throttled")
	}
	client := connect(t, clientv3.Config{Endpoints: []string{"https://" + address}, TLS: ca.client(), Username: "app", Password: password})
	must(client.Put(patient(t), "a", "1"))
}

func TestImportDisconnectsASourceThatFloodsIt(t *testing.T) {
	ca := newAuthority("ca")
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1})
	config := &tls.Config{Certificates: []tls.Certificate{ca.issue("127.0.0.1")}, NextProtos: []string{"h2"}}
	source := must(tls.Listen("tcp", "127.0.0.1:0", config))
	defer source.Close()
	go func() {
		for connection, err := source.Accept(); err == nil; connection, err = source.Accept() {
			go floodWithTinyRecords(connection)
		}
	}()

	output, err := exec.CommandContext(patient(t), os.Getenv("QUORATE"), "import",
		"--config", cluster.Config(gateway),
		"--from-etcd", source.Addr().String(),
		"--etcd-cacert", writePEM(cluster.Path("ca.crt"), "CERTIFICATE", ca.own.Leaf.Raw)).CombinedOutput()
	if err == nil || !strings.Contains(string(output), "flood of TLS records") {
		t.Errorf("%v: %s", err, output)
	}
}

// The TLS library accepts chains up to 64 KiB.
func TestLongCertificateChainIsNoFlood(t *testing.T) {
	t.Parallel()
	root := newAuthority("root")
	cluster := startWithClientCertificates(t, root)
	issuer := root.own
	var intermediates [][]byte
	for _, name := range strings.Fields("a b c d e") {
		template := authorityTemplate(name)
		template.ExtraExtensions = []pkix.Extension{{Id: []int{1, 2, 3}, Value: make([]byte, 12_000)}}
		issuer = sign(template, &issuer)
		intermediates = append(intermediates, issuer.Leaf.Raw)
	}
	client := sign(&x509.Certificate{}, &issuer)
	client.Certificate = append(client.Certificate, intermediates...)
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		config := root.client(client)
		config.MaxVersion = version
		must(fetchVersion(t, "https://"+cluster.Address(gateway), config))
	}
}

func TestChainWithCountlessPathsIsRefusedUnchecked(t *testing.T) {
	t.Parallel()
	ca := newAuthority("ca")
	cluster := startWithClientCertificates(t, ca)
	client := newAuthority("loop").issue("10.0.0.1")
	for range 10 {
		client.Certificate = append(client.Certificate, newAuthority("loop").own.Leaf.Raw)
	}
	if _, err := fetchVersion(t, "https://"+cluster.Address(gateway), ca.client(client)); err == nil {
		t.Error("served")
	}
	awaitLog(t, cluster, `cause="complex_chain"`)
}

func TestExpiredTokenDoesNotKeepAConnection(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t, "--token-lifetime", "2s")
	token := logIn(t, cluster, "app", password)
	servers.Await(t, "the token has expired", func() bool {
		return post(t, cluster, "/v3/lease/leases", token, "").StatusCode == http.StatusUnauthorized
	})
	connection := dial(t, cluster.Address(gateway))
	ctx := metadata.AppendToOutgoingContext(patient(t), "token", token)
	if _, err := pb.NewLeaseClient(connection).LeaseLeases(ctx, &pb.LeaseLeasesRequest{}); err == nil {
		t.Error("served")
	}
	if !connection.WaitForStateChange(ctx, connectivity.Ready) {
		t.Error("the gateway trusts the connection")
	}
}

func TestManyInstancesLogInAtOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("a login has a deadline, which needs a release build")
	}
	ca := newAuthority("ca")
	cluster := startWithTLSAndUsers(t, ca)
	ctx := patient(t)
	var instances errgroup.Group
	for range 500 {
		connection := must(grpc.NewClient(cluster.Address(gateway), grpc.WithTransportCredentials(credentials.NewTLS(ca.client()))))
		defer connection.Close()
		instances.Go(func() error {
			request := &pb.AuthenticateRequest{Name: "app", Password: password}
			_, err := pb.NewAuthClient(connection).Authenticate(ctx, request, grpc.WaitForReady(true))
			return err
		})
	}
	servers.Check(t, instances.Wait())
}
