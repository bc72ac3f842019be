package linearizability

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"quorate/tests/servers"
)

const (
	gateways          = 2
	clientsPerGateway = 3
	requestTimeout    = 2 * time.Second
	burstRequests     = 5
)

// All clients start a burst together. So their requests overlap, although they leave the cores mostly idle.
var burstInterval = 200 * time.Millisecond

// A load is a set of clients that record their history.
type load struct {
	t       *testing.T
	prefix  string
	began   time.Time
	stop    func()
	running sync.WaitGroup
	// For each gateway.
	completed, failed [gateways]atomic.Int64
	openWrites        atomic.Int64
	mutex             sync.Mutex
	history           []porcupine.Operation
	connections       [gateways]*grpc.ClientConn
	// The revision before its first write.
	first int64
}

// Plain gRPC, because etcd's client would repeat requests. A request waits for a gateway that restarts.
func connect(t *testing.T, address string) *grpc.ClientConn {
	reconnect := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: 50 * time.Millisecond}
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: servers.Patience}),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	servers.Check(t, err)
	t.Cleanup(func() { connection.Close() })
	return connection
}

// Repeats a request until it succeeds.
func insist[Request, Response any](t *testing.T, call func(context.Context, Request, ...grpc.CallOption) (Response, error), r Request) (got Response) {
	servers.Await(t, fmt.Sprintf("%T succeeds", r), func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), servers.Patience)
		defer cancel()
		var err error
		got, err = call(ctx, r)
		return err == nil
	})
	return got
}

func startLoad(t *testing.T, addresses [gateways]string, prefix string) *load {
	ctx, stop := context.WithCancel(t.Context())
	l := &load{t: t, prefix: prefix, began: time.Now(), stop: stop}
	for gateway, address := range addresses {
		l.connections[gateway] = connect(t, address)
	}
	l.first = insist(t, pb.NewKVClient(l.connections[0]).Range, &pb.RangeRequest{Key: l.name(0)}).Header.Revision
	for id := range gateways * clientsPerGateway {
		gateway := id / clientsPerGateway
		c := &client{load: l, id: id, gateway: gateway, kv: pb.NewKVClient(l.connections[gateway])}
		l.running.Go(func() { c.run(ctx) })
	}
	t.Cleanup(l.running.Wait)
	return l
}

func (l *load) now() int64 { return int64(time.Since(l.began)) }

// Stops the clients, and returns their history.
func (l *load) finish() []porcupine.Operation {
	l.stop()
	l.running.Wait()
	l.t.Logf("%d operations completed, and %d writes have an unknown outcome",
		l.completed[0].Load()+l.completed[1].Load(), l.openWrites.Load())
	l.placeOpenWrites()
	for _, connection := range l.connections {
		connection.Close()
	}
	end := l.now() + 1
	return append(l.history, porcupine.Operation{Input: request{kind: endOfHistory}, Output: response{}, Call: end, Return: end})
}

type client struct {
	load        *load
	id, gateway int
	kv          pb.KVClient
	sent        int
	// The modification revisions that this client has seen last.
	seen [keys]int64
}

func (c *client) run(ctx context.Context) {
	for {
		for range burstRequests {
			if ctx.Err() != nil {
				return
			}
			c.record(c.draw())
		}
		time.Sleep(burstInterval - time.Since(c.load.began)%burstInterval)
	}
}

func (c *client) draw() request {
	c.sent++
	kinds := []kind{get, get, list, list, list, put, put, remove, compareAndSwap, compareAndSwap}
	r := request{kind: kinds[rand.N(len(kinds))], key: rand.N(keys)}
	if r.kind == put || r.kind == compareAndSwap {
		r.value = fmt.Sprintf("%d.%d", c.id, c.sent)
	}
	if r.kind == compareAndSwap {
		r.expected = c.seen[r.key]
	}
	return r
}

func (c *client) record(r request) {
	l := c.load
	operation := porcupine.Operation{ClientId: c.id, Input: r, Call: l.now()}
	result, err := c.send(r)
	operation.Output, operation.Return = result, l.now()
	if err == nil {
		l.completed[c.gateway].Add(1)
		c.remember(r, result)
	} else {
		if code := status.Code(err); code != codes.DeadlineExceeded && code != codes.Unavailable {
			l.t.Errorf("%v through gateway %d: %v", r.kind, c.gateway, err)
		}
		l.failed[c.gateway].Add(1)
		if r.kind.isRead() {
			return
		}
		l.openWrites.Add(1)
		operation.Output, operation.Return = response{isUnknown: true}, math.MaxInt64
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.history = append(l.history, operation)
}

func (c *client) remember(r request, result response) {
	switch {
	case r.kind == list:
		for key := r.key; key < keys; key++ {
			c.seen[key] = result.items[key].modified
		}
	case r.kind == put || result.swapped:
		c.seen[r.key] = result.revision
	case r.kind == remove:
		c.seen[r.key] = 0
	default:
		c.seen[r.key] = result.items[r.key].modified
	}
}

func (l *load) name(key int) []byte { return []byte(l.prefix + strconv.Itoa(key)) }

func (c *client) send(r request) (response, error) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	l := c.load
	switch r.kind {
	case get:
		got, err := c.kv.Range(ctx, &pb.RangeRequest{Key: l.name(r.key)})
		return c.convert(got.GetHeader(), got.GetKvs()...), err
	case list:
		got, err := c.kv.Range(ctx, &pb.RangeRequest{Key: l.name(r.key), RangeEnd: l.name(keys)})
		return c.convert(got.GetHeader(), got.GetKvs()...), err
	case put:
		got, err := c.kv.Put(ctx, l.putRequest(r.key, r.value))
		return c.convert(got.GetHeader(), got.GetPrevKv()), err
	case remove:
		got, err := c.kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: l.name(r.key), PrevKv: true})
		return c.convert(got.GetHeader(), got.GetPrevKvs()...), err
	}
	got, err := c.kv.Txn(ctx, l.swapRequest(r))
	var found []*mvccpb.KeyValue
	for _, part := range got.GetResponses() {
		found = append(append(found, part.GetResponsePut().GetPrevKv()), part.GetResponseRange().GetKvs()...)
	}
	result := c.convert(got.GetHeader(), found...)
	result.swapped = got.GetSucceeded()
	return result, err
}

func (l *load) putRequest(key int, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: l.name(key), Value: []byte(value), PrevKv: true}
}

func (l *load) swapRequest(r request) *pb.TxnRequest {
	return &pb.TxnRequest{
		Compare: []*pb.Compare{
			{Key: l.name(r.key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: r.expected}},
		},
		Success: []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestPut{RequestPut: l.putRequest(r.key, r.value)}},
			{Request: &pb.RequestOp_RequestPut{RequestPut: l.putRequest(r.nextKey(), r.value)}},
		},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: l.name(r.key)}}}},
	}
}

func (c *client) convert(header *pb.ResponseHeader, found ...*mvccpb.KeyValue) response {
	result := response{revision: header.GetRevision()}
	for _, kv := range found {
		if kv == nil {
			continue
		}
		key, err := strconv.ParseUint(strings.TrimPrefix(string(kv.Key), c.load.prefix), 10, 8)
		if err != nil || key >= keys || (result.items[key] != item{}) {
			c.load.t.Errorf("a response has an invented or repeated key: %v", kv)
			continue
		}
		result.items[key] = item{string(kv.Value), kv.CreateRevision, kv.ModRevision, kv.Version}
	}
	return result
}
