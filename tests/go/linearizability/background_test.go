package linearizability

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"quorate/tests/servers"
)

const (
	bulkWriters   = 4
	keysPerWriter = 250
	bulkBytes     = 4 << 10
)

// A background is the rest of a mixed load: large values, lists, leases and watches. It fills the history.
type background struct {
	t *testing.T
	// For each key, the revision of its latest acknowledged write.
	written      [bulkWriters * keysPerWriter]atomic.Int64
	acknowledged atomic.Int64
	// For each gateway, the latest revision that its watch has delivered.
	watched [gateways]atomic.Int64
	// The longest time that awaitWatches has waited.
	longestLag time.Duration
	stop       func()
	running    sync.WaitGroup
}

var allBulk = &pb.RangeRequest{Key: []byte("bulk/"), RangeEnd: []byte("bulk0")}

func bulkKey(key int) []byte { return binary.BigEndian.AppendUint16([]byte("bulk/"), uint16(key)) }

func startBackground(t *testing.T, cluster *servers.Cluster) *background {
	ctx, stop := context.WithCancel(t.Context())
	b := &background{t: t, stop: stop}
	t.Cleanup(b.running.Wait)
	repeat := func(pause, timeout time.Duration, gateway int, call func(context.Context, *grpc.ClientConn)) {
		connection := connect(t, cluster.Address(servers.Gateway(gateway)))
		b.running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(pause) {
				limited, cancel := context.WithTimeout(ctx, timeout)
				call(limited, connection)
				cancel()
			}
		})
	}
	for writer := range bulkWriters {
		repeat(40*time.Millisecond, requestTimeout, writer%gateways, func(ctx context.Context, connection *grpc.ClientConn) {
			b.write(ctx, pb.NewKVClient(connection), writer*keysPerWriter+rand.N(keysPerWriter))
		})
	}
	for gateway := range gateways {
		repeat(5*time.Second, servers.Patience, gateway, func(ctx context.Context, connection *grpc.ClientConn) { b.list(ctx, pb.NewKVClient(connection)) })
		repeat(time.Second, requestTimeout, gateway, holdLease)
		versions := map[string]int64{}
		repeat(100*time.Millisecond, 10*time.Minute, gateway, func(ctx context.Context, connection *grpc.ClientConn) {
			b.watch(ctx, connection, &b.watched[gateway], versions)
		})
	}
	return b
}

func (b *background) write(ctx context.Context, kv pb.KVClient, key int) {
	value := bytes.Repeat(binary.BigEndian.AppendUint64(nil, rand.Uint64()), bulkBytes/8)
	if got, err := kv.Put(ctx, &pb.PutRequest{Key: bulkKey(key), Value: value, PrevKv: true}); err == nil {
		b.requireKept(key, b.written[key].Swap(got.Header.Revision), got.PrevKv)
		b.acknowledged.Add(1)
	}
}

func (b *background) requireKept(key int, written int64, found *mvccpb.KeyValue) {
	if found.GetModRevision() < written {
		b.t.Errorf("the write of bulk key %d at revision %d is lost: the key has revision %d", key, written, found.GetModRevision())
	}
}

// Requires all writes that were acknowledged before. Returns whether there was a response.
func (b *background) list(ctx context.Context, kv pb.KVClient) bool {
	written := make([]int64, len(b.written))
	for key := range written {
		written[key] = b.written[key].Load()
	}
	got, err := kv.Range(ctx, allBulk)
	if err != nil {
		return false
	}
	found := map[string]*mvccpb.KeyValue{}
	for _, item := range got.Kvs {
		found[string(item.Key)] = item
	}
	for key, revision := range written {
		b.requireKept(key, revision, found[string(bulkKey(key))])
	}
	return true
}

// Leaves a key to expire with its lease. Any of these requests may fail.
func holdLease(ctx context.Context, connection *grpc.ClientConn) {
	if lease, err := pb.NewLeaseClient(connection).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 5}); err == nil {
		pb.NewKVClient(connection).Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "leased/%x", lease.ID), Lease: lease.ID})
	}
}

// Continues a watch after the revision that it has delivered, until its stream ends. It must skip and repeat no version
// of a key, and never fall behind the history.
func (b *background) watch(ctx context.Context, connection *grpc.ClientConn, delivered *atomic.Int64, versions map[string]int64) {
	stream, err := pb.NewWatchClient(connection).Watch(ctx)
	create := &pb.WatchCreateRequest{Key: allBulk.Key, RangeEnd: allBulk.RangeEnd, StartRevision: delivered.Load() + 1}
	if err != nil || stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) != nil {
		return
	}
	for received, err := stream.Recv(); err == nil; received, err = stream.Recv() {
		if received.Canceled {
			b.t.Errorf("a watch is cancelled after revision %d: %v", delivered.Load(), received)
			return
		}
		for _, event := range received.Events {
			key := string(event.Kv.Key)
			if event.Kv.Version != versions[key]+1 {
				b.t.Errorf("a watch has version %d of %q after version %d", event.Kv.Version, key, versions[key])
			}
			versions[key] = event.Kv.Version
			delivered.Store(event.Kv.ModRevision)
		}
	}
}

// Waits until each watch has delivered all writes that are acknowledged now.
func (b *background) awaitWatches() {
	var latest int64
	for key := range b.written {
		latest = max(latest, b.written[key].Load())
	}
	began := time.Now()
	for gateway := range gateways {
		servers.Await(b.t, "a watch has caught up", func() bool { return b.watched[gateway].Load() >= latest })
	}
	b.longestLag = max(b.longestLag, time.Since(began))
}

// Stops the load, and requires that each gateway has all its acknowledged writes.
func (b *background) finish(cluster *servers.Cluster) {
	b.stop()
	b.running.Wait()
	for gateway := range gateways {
		kv := pb.NewKVClient(connect(b.t, cluster.Address(servers.Gateway(gateway))))
		servers.Await(b.t, "the last list succeeds", func() bool { return b.list(b.t.Context(), kv) })
	}
	b.t.Logf("%d writes of %d bytes were acknowledged", b.acknowledged.Load(), bulkBytes)
	b.t.Logf("the watches were at most %v behind", b.longestLag.Round(time.Millisecond))
}
