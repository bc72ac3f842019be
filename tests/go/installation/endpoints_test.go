package installation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/servers"
)

// The client synchronises its endpoints, as Vault does by default, and uses one token at all gateways.
func TestClientOutlivesOneOfThreeGateways(t *testing.T) {
	t.Parallel()
	const gateways, writers, writesInEachPhase = 3, 4, 200
	ca := newAuthority("ca")
	var urls []string
	cluster := servers.StartCluster(t, servers.Options{Gateways: gateways, GatewayArguments: func(cluster *servers.Cluster) []string {
		for index := range gateways {
			urls = append(urls, "https://"+cluster.Address(servers.Gateway(index)))
		}
		certificate := withCertificate(cluster, ca.issue(cluster.Host()))
		return slices.Concat(withUsers(cluster, "app"), certificate, []string{"--advertise", strings.Join(urls, ",")})
	}})
	ctx := patient(t)
	// It starts with only the gateway that is killed.
	client := connect(t, clientv3.Config{
		Endpoints: urls[:1], TLS: ca.client(), Username: "app", Password: password, AutoSyncInterval: 100 * time.Millisecond,
	})
	watch := client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	<-watch
	servers.Await(t, "the client knows all gateways", func() bool { return slices.Equal(client.Endpoints(), urls) })

	var acknowledged sync.Map
	var count, failures atomic.Int64
	var running sync.WaitGroup
	load, stop := context.WithCancel(ctx)
	defer stop()
	for writer := range writers {
		running.Go(func() {
			for number := 0; load.Err() == nil; number++ {
				key := fmt.Sprint(writer, "/", number)
				if _, err := client.Put(ctx, key, ""); err != nil {
					failures.Add(1)
					continue
				}
				acknowledged.Store(key, nil)
				count.Add(1)
			}
		})
	}
	awaitWrites := func() {
		goal := count.Load() + writesInEachPhase
		servers.Await(t, "the writes go on", func() bool { return count.Load() >= goal })
	}
	awaitWrites()
	cluster.Kill(gateway)
	awaitWrites()
	stop()
	running.Wait()

	t.Logf("%d writes were acknowledged, and %d failed", count.Load(), failures.Load())
	if failures.Load() > writers {
		t.Errorf("more writes have failed than were in progress at the kill")
	}
	if denied := cluster.Metric(servers.Gateway(1), "quorate_gateway_denials_total", "token"); denied > 0 {
		t.Errorf("another gateway has refused the token %v times", denied)
	}
	last := must(client.Put(ctx, "end", "")).Header.Revision
	for next := int64(2); next <= last; {
		response, isOpen := <-watch
		if !isOpen || response.Err() != nil {
			t.Fatalf("the watch has ended before revision %d: %v", next, response.Err())
		}
		for _, event := range response.Events {
			if event.Kv.ModRevision != next {
				t.Fatalf("expected revision %d, but got %d", next, event.Kv.ModRevision)
			}
			acknowledged.Delete(string(event.Kv.Key))
			next++
		}
	}
	for key := range acknowledged.Range {
		t.Errorf("the write of %s was acknowledged, but has no event", key)
	}
}
