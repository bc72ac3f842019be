package installation

import (
	"bytes"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"

	"quorate/tests/servers"
)

func TestAnyAuthorityIsAccepted(t *testing.T) {
	t.Parallel()
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1})
	address := cluster.Address(gateway)
	for _, authority := range []string{
		"#initially=[" + address + "]", "http://" + address, "a:1,b:2", "a:1,b", "a%3A1", strings.Repeat("a:1,", 2000),
	} {
		// The second call refers to the headers of the first.
		members := pb.NewClusterClient(dial(t, address, grpc.WithAuthority(authority)))
		for range 2 {
			list, err := members.MemberList(patient(t), &pb.MemberListRequest{})
			servers.Check(t, err)
			if url := list.Members[0].ClientURLs[0]; url != "http://"+address {
				t.Errorf("with the authority %.40s, the client is sent to %.40s", authority, url)
			}
		}
	}
	awaitLog(t, cluster, "pass --advertise")
}

// A client of HTTP/2 that follows no rules.
type rawClient struct {
	net.Conn
	*http2.Framer
	lastStream uint32
}

func dialRaw(t *testing.T, address string) *rawClient {
	connection := must(net.Dial("tcp", address))
	t.Cleanup(func() { connection.Close() })
	servers.Check(t, connection.SetDeadline(time.Now().Add(servers.Patience)))
	must(io.WriteString(connection, http2.ClientPreface))
	client := &rawClient{Conn: connection, Framer: http2.NewFramer(connection, connection)}
	servers.Check(t, client.WriteSettings())
	return client
}

func (c *rawClient) get(authority, path string) error {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for name, value := range map[string]string{":method": "GET", ":scheme": "http", ":authority": authority, ":path": path} {
		encoder.WriteField(hpack.HeaderField{Name: name, Value: value, Sensitive: true})
	}
	c.lastStream = (c.lastStream + 1) | 1
	return c.WriteHeaders(http2.HeadersFrameParam{StreamID: c.lastStream, BlockFragment: block.Bytes(), EndHeaders: true, EndStream: true})
}

func TestMistakesBelowRequestsAreLoggedAtALimitedRate(t *testing.T) {
	t.Parallel()
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1})
	address := cluster.Address(gateway)
	began := time.Now()
	const streams = 200
	client := dialRaw(t, address)
	for range streams {
		servers.Check(t, client.get("", "/version"))
	}
	servers.Await(t, "all resets are counted", func() bool {
		return cluster.Metric(gateway, "quorate_gateway_denials_total", `cause="stream_reset"`) == streams
	})
	lines := strings.Count(cluster.Log(gateway), "a stream was reset")
	if seconds := int(time.Since(began).Seconds()); lines < 1 || lines > seconds+1 {
		t.Errorf("%d lines in %d seconds", lines, seconds)
	}

	// Stream 0 cannot carry data.
	servers.Check(t, client.WriteRawFrame(http2.FrameData, 0, 0, nil))
	awaitLog(t, cluster, "broken the rules of HTTP")
	if _, err := fetchVersion(t, "https://"+address, nil); err == nil {
		t.Error("served with TLS")
	}
	awaitLog(t, cluster, "use http://")
}

func TestStrangerCanMakeOnlyAFewRequests(t *testing.T) {
	t.Parallel()
	cluster := startWithUsers(t)
	// A stranger's connection lasts only 10 seconds, and a slow machine takes longer to encode these.
	var burst bytes.Buffer
	encoder := rawClient{Framer: http2.NewFramer(&burst, nil)}
	for range 50_000 {
		encoder.get("localhost", "/missing")
	}
	client := dialRaw(t, cluster.Address(gateway))
	go client.Write(burst.Bytes())
	io.Copy(io.Discard, client)

	if answered := cluster.Metric(gateway, "quorate_gateway_denials_total", `cause="not_found"`); answered == 0 || answered > 50 {
		t.Errorf("the gateway has answered %v requests of one connection", answered)
	}
	awaitLog(t, cluster, `cause="too_many_requests"`)
}
