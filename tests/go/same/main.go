// Sends the same random requests to a new etcd and to a gateway with a new cluster, and compares the
// answers and the events of watches. Ends with 1 at the first difference.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"regexp"
	"sort"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/status"
)

// A server with its services.
type server struct {
	kv          pb.KVClient
	lease       pb.LeaseClient
	watch       pb.WatchClient
	maintenance pb.MaintenanceClient
}

func connect(address string) server {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{address},
		DialTimeout: 10 * time.Second,
		LogConfig:   &zap.Config{Level: zap.NewAtomicLevelAt(zap.FatalLevel), Encoding: "json"},
	})
	if err != nil {
		fail("cannot connect to %s: %v", address, err)
	}
	connection := client.ActiveConnection()
	return server{
		kv:          pb.NewKVClient(connection),
		lease:       pb.NewLeaseClient(connection),
		watch:       pb.NewWatchClient(connection),
		maintenance: pb.NewMaintenanceClient(connection),
	}
}

func fail(format string, arguments ...interface{}) {
	fmt.Fprintf(os.Stderr, format+"\n", arguments...)
	os.Exit(1)
}

func require(err error) {
	if err != nil {
		fail("a stream or its write failed: %v", err)
	}
}

func main() {
	etcd := flag.String("etcd", "", "host:port of the real etcd")
	gateway := flag.String("gateway", "", "host:port of the gateway")
	seed := flag.Int64("seed", 1, "seed of the requests")
	requests := flag.Int("requests", 5000, "how many requests")
	flag.Parse()
	servers := []server{connect(*etcd), connect(*gateway)}
	draw := &generator{Rand: rand.New(rand.NewSource(*seed)), latest: 1}
	compare := func(i int, request interface{}, ofEtcd, ofGateway string) {
		if ofEtcd != ofGateway {
			fail("request %d: %T %v\netcd:    %s\ngateway: %s", i, request, request, ofEtcd, ofGateway)
		}
	}
	send := func(i int, request interface{}) {
		compare(i, request, draw.send(request, servers[0]), draw.send(request, servers[1]))
	}
	// etcd sends past events only every 100 ms. So watches stay open until the next compaction.
	var watches []func()
	endWatches := func() {
		for _, end := range watches {
			end()
		}
		watches = nil
	}
	// The generator learns the latest and the first revision.
	send(0, &pb.PutRequest{Key: draw.key()})
	send(0, &pb.CompactionRequest{Revision: draw.latest})
	since, reported := time.Now(), 0
	for i := 1; i <= *requests; i++ {
		switch request := draw.request().(type) {
		case *pb.WatchCreateRequest:
			i, ofEtcd, ofGateway := i, draw.watch(request, servers[0]), draw.watch(request, servers[1])
			watches = append(watches, func() { compare(i, request, ofEtcd(), ofGateway()) })
		case *conversation:
			compare(i, request, draw.converse(request, servers[0]), draw.converse(request, servers[1]))
		case *pb.CompactionRequest:
			endWatches()
			send(i, request)
		default:
			send(i, request)
		}
		if i%10000 == 0 || i == *requests {
			fmt.Printf("%d requests, %.0f a second\n", i, float64(i-reported)/time.Since(since).Seconds())
			since, reported = time.Now(), i
		}
	}
	endWatches()
	fmt.Printf("%d requests had the same answers, up to revision %d\n", *requests, draw.latest)
}

// Draws requests. Both servers have the same revisions, because both began empty.
type generator struct {
	*rand.Rand
	latest, compacted int64
	// Whether the puts of this transaction may fail, or else its ranges. If both fail, etcd reports the
	// put's error, and the gateway the first one.
	putsMayFail bool
}

func (g *generator) likely() bool { return g.Intn(3) > 0 }

var keys = []string{"a", "b", "ba", "bb", "c"}

func (g *generator) key() []byte { return []byte(keys[g.Intn(len(keys))]) }

func (g *generator) end(key []byte) []byte {
	switch g.Intn(6) {
	case 0:
		return []byte{0}
	case 1:
		return g.key()
	case 2:
		return []byte{key[0] + 1}
	}
	return nil
}

// Mostly a recent revision, and rarely one of the future.
func (g *generator) revision() int64 { return max(g.latest+1-int64(g.Intn(30)), 1) }

func (g *generator) maybe() int64 {
	if g.likely() {
		return 0
	}
	return g.revision()
}

func (g *generator) value() []byte { return []byte([]string{"", "x", "y", "z"}[g.Intn(4)]) }

func (g *generator) leaseID() int64 { return int64(g.Intn(3)) + 1 }

func (g *generator) get() *pb.RangeRequest {
	key := g.key()
	request := &pb.RangeRequest{
		Key: key, RangeEnd: g.end(key), Limit: int64(g.Intn(4)), Revision: g.maybe(),
		KeysOnly: !g.likely(), CountOnly: g.Intn(6) == 0, Serializable: g.likely(),
	}
	if g.Intn(4) == 0 {
		request.MinModRevision, request.MaxModRevision = g.maybe(), g.maybe()
		request.MinCreateRevision, request.MaxCreateRevision = g.maybe(), g.maybe()
	}
	if g.Intn(3) == 0 {
		// etcd promises no order of equal items, but Go's sort is stable for up to six.
		request.SortTarget = pb.RangeRequest_SortTarget(g.Intn(5))
		request.SortOrder = pb.RangeRequest_SortOrder(g.Intn(3))
		if request.SortOrder == pb.RangeRequest_NONE {
			// Without an order, etcd applies the limit before it sorts.
			request.Limit = 0
		}
	}
	return request
}

func (g *generator) put() *pb.PutRequest {
	request := &pb.PutRequest{Key: g.key(), Value: g.value(), PrevKv: g.likely()}
	if g.Intn(6) == 0 {
		request.IgnoreValue, request.Value = true, nil
	}
	if g.Intn(6) == 0 {
		request.IgnoreLease = true
	} else if g.Intn(6) == 0 && !request.IgnoreValue {
		request.Lease = g.leaseID()
	}
	return request
}

func (g *generator) delete() *pb.DeleteRangeRequest {
	key := g.key()
	end := g.end(key)
	if len(end) == 1 && end[0] == 0 {
		// Within a transaction, etcd overlooks that this overlaps with writes.
		end = []byte("~")
	}
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: g.likely()}
}

func (g *generator) comparison() *pb.Compare {
	key := g.key()
	result := &pb.Compare{Key: key, Result: pb.Compare_CompareResult(g.Intn(4)), RangeEnd: g.end(key)}
	switch g.Intn(5) {
	case 0:
		result.Target, result.TargetUnion = pb.Compare_VERSION, &pb.Compare_Version{Version: int64(g.Intn(3))}
	case 1:
		result.Target, result.TargetUnion = pb.Compare_CREATE, &pb.Compare_CreateRevision{CreateRevision: g.maybe()}
	case 2:
		result.Target, result.TargetUnion = pb.Compare_MOD, &pb.Compare_ModRevision{ModRevision: g.maybe()}
	case 3:
		result.Target, result.TargetUnion = pb.Compare_VALUE, &pb.Compare_Value{Value: g.value()}
	case 4:
		result.Target, result.TargetUnion = pb.Compare_LEASE, &pb.Compare_Lease{Lease: g.leaseID()}
	}
	return result
}

// Draws the operations of a transaction. etcd overlooks some keys that nested transactions change twice. So
// with nested ones, each write takes one of the free keys.
func (g *generator) operations(depth int, free *[]string) (all []*pb.RequestOp) {
	for i := g.Intn(4); i > 0; i-- {
		get, put, deletion := g.get(), g.put(), g.delete()
		if !g.putsMayFail {
			put.IgnoreValue, put.IgnoreLease, put.Lease = false, false, 0
		} else if get.Revision < g.compacted || get.Revision > g.latest {
			get.Revision = 0
		}
		operation := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}}
		if depth > 0 && len(*free) > 0 {
			put.Key, deletion.Key, deletion.RangeEnd = []byte((*free)[0]), []byte((*free)[0]), nil
		}
		kind := g.Intn(8)
		switch {
		case kind > 5 && depth > 1:
			operation.Request = &pb.RequestOp_RequestTxn{RequestTxn: g.txn(depth-1, free)}
		case kind < 3 || depth > 0 && len(*free) == 0:
			all = append(all, operation)
			continue
		case kind < 5:
			operation.Request = &pb.RequestOp_RequestPut{RequestPut: put}
		default:
			operation.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: deletion}
		}
		if _, isNested := operation.Request.(*pb.RequestOp_RequestTxn); depth > 0 && !isNested {
			*free = (*free)[1:]
		}
		all = append(all, operation)
	}
	return all
}

func (g *generator) txn(depth int, free *[]string) *pb.TxnRequest {
	request := &pb.TxnRequest{}
	for i := g.Intn(3); i > 0; i-- {
		request.Compare = append(request.Compare, g.comparison())
	}
	request.Success, request.Failure = g.operations(depth, free), g.operations(depth, free)
	return request
}

// Leases are rare among the other requests, and so would hardly ever have keys.
func (g *generator) onLease() interface{} {
	switch g.Intn(4) {
	case 0:
		return &pb.LeaseGrantRequest{ID: g.leaseID(), TTL: 80000}
	case 1:
		return &pb.LeaseTimeToLiveRequest{ID: g.leaseID(), Keys: g.Intn(2) == 0}
	}
	return &pb.PutRequest{Key: g.key(), Lease: g.leaseID()}
}

func (g *generator) request() interface{} {
	switch kind := g.Intn(100); {
	case kind < 20:
		return g.flawed()
	case kind < 30:
		return g.onLease()
	case kind < 33:
		return g.conversation()
	}
	switch kind := g.Intn(100); {
	case kind < 2:
		return &pb.LeaseKeepAliveRequest{ID: g.leaseID()}
	case kind < 30:
		return g.get()
	case kind < 55:
		return g.put()
	case kind < 63:
		return g.delete()
	case kind < 84:
		g.putsMayFail = g.likely()
		free := append([]string{}, keys...)
		g.Shuffle(len(free), func(i, j int) { free[i], free[j] = free[j], free[i] })
		return g.txn([]int{0, 3}[g.Intn(2)], &free)
	case kind < 86:
		return &pb.CompactionRequest{Revision: g.revision() - 15}
	case kind < 89:
		// No lease expires during a run.
		return &pb.LeaseGrantRequest{ID: g.leaseID(), TTL: 80000 + g.Int63n(100)}
	case kind < 91:
		return &pb.LeaseRevokeRequest{ID: g.leaseID()}
	case kind < 93:
		return &pb.LeaseTimeToLiveRequest{ID: g.leaseID(), Keys: g.likely()}
	case kind < 94:
		return &pb.LeaseLeasesRequest{}
	}
	key := g.key()
	request := &pb.WatchCreateRequest{
		Key: key, RangeEnd: g.end(key), StartRevision: g.revision(), PrevKv: g.likely(),
	}
	// etcd keeps the first revision only in part: it forgets deletions and previous values.
	if request.StartRevision == g.compacted {
		request.StartRevision++
	}
	if !g.likely() {
		request.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_FilterType(g.Intn(2))}
	}
	return request
}

// These differ between servers. Protobuf separates fields by one or two spaces.
var identity = regexp.MustCompile(`(cluster_id|member_id|raft_term):\d+ *`)

// Sends a request, and returns the answer as text.
func (g *generator) send(request interface{}, to server) string {
	within, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	var answer interface{ String() string }
	var err error
	switch request := request.(type) {
	case *pb.RangeRequest:
		answer, err = to.kv.Range(within, request)
	case *pb.PutRequest:
		answer, err = to.kv.Put(within, request)
	case *pb.DeleteRangeRequest:
		answer, err = to.kv.DeleteRange(within, request)
	case *pb.TxnRequest:
		answer, err = to.kv.Txn(within, request)
	case *pb.CompactionRequest:
		answer, err = to.kv.Compact(within, request)
		if err == nil {
			g.compacted = request.Revision
		}
	case *pb.LeaseGrantRequest:
		answer, err = to.lease.LeaseGrant(within, request)
	case *pb.LeaseRevokeRequest:
		answer, err = to.lease.LeaseRevoke(within, request)
	case *pb.LeaseTimeToLiveRequest:
		answer, err = to.lease.LeaseTimeToLive(within, request)
	case *pb.LeaseLeasesRequest:
		answer, err = to.lease.LeaseLeases(within, request)
	case *pb.LeaseKeepAliveRequest:
		answer, err = keepAlive(within, request, to)
	case *pb.AlarmRequest:
		answer, err = to.maintenance.Alarm(within, request)
	}
	if err != nil {
		return fmt.Sprintf("%v: %s", status.Code(err), status.Convert(err).Message())
	}
	if header, ok := answer.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		g.latest = max(g.latest, header.GetHeader().Revision)
	}
	// The orders of leases and of their keys are undefined, and the remaining time differs.
	switch answer := answer.(type) {
	case *pb.RangeResponse:
		dropLeasesOfKeysOnly(request.(*pb.RangeRequest), answer)
	case *pb.TxnResponse:
		dropLeasesInTxn(request.(*pb.TxnRequest), answer)
	case *pb.LeaseLeasesResponse:
		sort.Slice(answer.Leases, func(i, j int) bool { return answer.Leases[i].ID < answer.Leases[j].ID })
	case *pb.LeaseTimeToLiveResponse:
		sort.Slice(answer.Keys, func(i, j int) bool { return bytes.Compare(answer.Keys[i], answer.Keys[j]) < 0 })
		if answer.TTL > 0 {
			answer.TTL = 1
		}
	}
	return identity.ReplaceAllString(answer.String(), "")
}

// A documented difference: etcd 3.7 answers these ranges from its index, which has no leases. The gateway returns the
// leases, as earlier versions of etcd do.
func dropLeasesOfKeysOnly(request *pb.RangeRequest, answer *pb.RangeResponse) {
	if request.GetKeysOnly() && request.SortTarget != pb.RangeRequest_VALUE {
		for _, item := range answer.GetKvs() {
			item.Lease = 0
		}
	}
}

func dropLeasesInTxn(request *pb.TxnRequest, answer *pb.TxnResponse) {
	operations := request.GetFailure()
	if answer.GetSucceeded() {
		operations = request.GetSuccess()
	}
	for i := range min(len(operations), len(answer.GetResponses())) {
		dropLeasesOfKeysOnly(operations[i].GetRequestRange(), answer.Responses[i].GetResponseRange())
		dropLeasesInTxn(operations[i].GetRequestTxn(), answer.Responses[i].GetResponseTxn())
	}
}

func keepAlive(within context.Context, request *pb.LeaseKeepAliveRequest, to server) (*pb.LeaseKeepAliveResponse, error) {
	stream, err := to.lease.LeaseKeepAlive(within)
	require(err)
	require(stream.Send(request))
	return stream.Recv()
}

// Opens a watch, and makes a change that it must see. The returned function reads its events and ends it.
func (g *generator) watch(request *pb.WatchCreateRequest, to server) func() string {
	within, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	stream, err := to.watch.Watch(within)
	require(err)
	require(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}))
	created, err := stream.Recv()
	require(err)
	if created.Canceled {
		cancel()
		return func() string { return identity.ReplaceAllString(created.String(), "") }
	}
	put, err := to.kv.Put(within, &pb.PutRequest{Key: request.Key, Value: []byte("last")})
	require(err)
	last := put.Header.Revision
	if len(request.Filters) > 0 && request.Filters[0] == pb.WatchCreateRequest_NOPUT {
		_, err := to.kv.DeleteRange(within, &pb.DeleteRangeRequest{Key: request.Key})
		require(err)
		last++
	}
	g.latest = max(g.latest, last)
	return func() string {
		defer cancel()
		return events(stream, last)
	}
}

// Returns all events of a watch up to a revision.
func events(stream pb.Watch_WatchClient, last int64) string {
	all := ""
	for {
		answer, err := stream.Recv()
		if err != nil {
			return all + err.Error()
		}
		if answer.Canceled {
			return fmt.Sprintf("%s canceled, compacted %d", all, answer.CompactRevision)
		}
		for _, event := range answer.Events {
			all += event.String() + "; "
			if event.Kv.ModRevision >= last {
				return all
			}
		}
	}
}
