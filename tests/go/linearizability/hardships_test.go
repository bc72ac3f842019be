package linearizability

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/tests/servers"
)

const (
	floodWriters = 64
	// Enough to show that the flood has reached the cluster.
	floodWrites = 10 * floodWriters
)

// One party holds all requests back while its replica is the primary, and its client floods the cluster.
func (n nemesis) endureHostileParty(rest *background) {
	address, party, stopGateway := n.cluster.StartGatewayOfParty(liar)
	defer stopGateway()
	kv := pb.NewKVClient(connect(n.t, address))

	var writers sync.WaitGroup
	defer writers.Wait()
	ctx, stopFlood := context.WithCancel(n.t.Context())
	defer stopFlood()
	var written atomic.Int64
	for writer := range floodWriters {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "%s/flood/%d", party, writer)}
		writers.Go(func() {
			for ctx.Err() == nil {
				if _, err := kv.Put(ctx, put); err == nil {
					written.Add(1)
				}
			}
		})
	}
	n.awaitIncrease("the flood is executed", &written, floodWrites)
	n.endureLiar("holding-primary", rest)
	n.t.Logf("the hostile party has written %d times", written.Load())
}

// Damage is no fault in the sense of f, so it strikes all replicas at once (ST-13). Then one of them starts without its
// saved states (ST-12), which also shows that its repaired log is whole.
func (n nemesis) endureDamage() {
	var repairs [servers.Replicas]float64
	for replica := range servers.Node(servers.Replicas) {
		repairs[replica] = n.cluster.Metric(replica, "quorate_disk_repairs_total")
		n.cluster.Pause(replica)
		for _, pattern := range []string{"log/*", "values/*", "links/*", "states.redb", "voting-keys"} {
			n.cluster.Damage(replica, pattern)
		}
		n.cluster.Resume(replica)
	}
	n.awaitProgress()
	for replica := range servers.Node(servers.Replicas) {
		n.cluster.AwaitRepairs(replica)
		if n.cluster.Metric(replica, "quorate_disk_repairs_total") == repairs[replica] {
			n.t.Errorf("%v has not noticed its damage", replica)
		}
	}

	const restarted = servers.Node(0)
	n.cluster.Kill(restarted)
	n.cluster.DamageStates(restarted)
	n.cluster.Start(restarted)
	n.cluster.AwaitRepairs(restarted)
	n.awaitProgress()
}
