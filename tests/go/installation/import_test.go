package installation

import (
	"context"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"quorate/tests/servers"
)

// An etcd that sends these keys and events, whatever it is asked for.
type hostileSource struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	keys   []*mvccpb.KeyValue
	events []*mvccpb.Event
}

func (s *hostileSource) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Header: &pb.ResponseHeader{ClusterId: 1, Revision: 5}, Kvs: s.keys, Count: int64(len(s.keys))}, nil
}

func (s *hostileSource) Watch(stream pb.Watch_WatchServer) error {
	stream.Send(&pb.WatchResponse{Created: true})
	stream.Send(&pb.WatchResponse{Events: s.events})
	<-stream.Context().Done()
	return nil
}

type noLeases struct{ pb.UnimplementedLeaseServer }

func (*noLeases) LeaseLeases(context.Context, *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	return &pb.LeaseLeasesResponse{}, nil
}

func TestImportChangesNothingOutsideItsPrefix(t *testing.T) {
	t.Parallel()
	cluster := servers.StartCluster(t, servers.Options{Gateways: 1})
	client := connect(t, clientv3.Config{Endpoints: []string{cluster.Address(gateway)}})
	written := must(client.Put(patient(t), "bolt/signers", "alice")).Header.Revision
	forged := &mvccpb.KeyValue{Key: []byte("bolt/signers"), Value: []byte("mallory"), CreateRevision: 1, ModRevision: 2, Version: 2}

	for name, source := range map[string]*hostileSource{
		"page":     {keys: []*mvccpb.KeyValue{forged}},
		"put":      {events: []*mvccpb.Event{{Type: mvccpb.PUT, Kv: forged}}},
		"deletion": {events: []*mvccpb.Event{{Type: mvccpb.DELETE, Kv: forged}}},
	} {
		server := grpc.NewServer()
		pb.RegisterKVServer(server, source)
		pb.RegisterWatchServer(server, source)
		pb.RegisterLeaseServer(server, &noLeases{})
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		go server.Serve(listener)
		defer server.Stop()

		output, err := exec.CommandContext(patient(t), os.Getenv("QUORATE"), "import", "--config", cluster.Config(gateway),
			"--from-etcd", listener.Addr().String(), "--prefix", "shop/", "--follow").CombinedOutput()

		if err == nil || !strings.Contains(string(output), `"bolt/signers", which is outside --prefix`) {
			t.Errorf("%s: %v: %s", name, err, output)
		}
		if found := must(client.Get(patient(t), "bolt/signers")).Kvs; len(found) != 1 || found[0].ModRevision != written {
			t.Fatalf("%s: the store has %v", name, found)
		}
	}
}
