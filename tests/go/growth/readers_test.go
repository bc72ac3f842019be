// Package growth measures the cases of docs/guides/growth.md. It compares CPU times, so no other test may run beside it.
package growth

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"quorate/tests/servers"
)

const (
	putsPerSecond = 20
	putsPerRound  = 200
	rounds        = 3
)

func connect(t *testing.T, cluster *servers.Cluster, gateway int) *clientv3.Client {
	config := clientv3.Config{Endpoints: []string{cluster.Address(servers.Gateway(gateway))}, Logger: zap.NewNop()}
	client, err := clientv3.New(config)
	servers.Check(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// The average CPU time of the replicas since they started. The scheduler counts it for each thread, in nanoseconds.
func cpuTime(t *testing.T, cluster *servers.Cluster) (sum time.Duration) {
	for replica := range servers.Node(servers.Replicas) {
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", cluster.Pid(replica)))
		servers.Check(t, err)
		for _, thread := range threads {
			var used time.Duration
			text, _ := os.ReadFile(thread)
			fmt.Sscan(string(text), &used)
			sum += used
		}
	}
	return sum / servers.Replicas
}

// The bytes that a replica has sent to clients, on average.
func sentToClients(cluster *servers.Cluster) (sum float64) {
	for replica := range servers.Node(servers.Replicas) {
		sum += cluster.Metric(replica, "quorate_sent_bytes_total", "client")
	}
	return sum / servers.Replicas
}

// Writes at a steady rate, and returns the share of a core that a replica has used.
func writeSteadily(t *testing.T, cluster *servers.Cluster, client *clientv3.Client) float64 {
	before := cpuTime(t, cluster)
	sentBefore := sentToClients(cluster)
	began := time.Now()
	for number := range putsPerRound {
		time.Sleep(time.Until(began.Add(time.Duration(number) * time.Second / putsPerSecond)))
		_, err := client.Put(t.Context(), "feed", fmt.Sprintf("%100d", number))
		servers.Check(t, err)
	}
	elapsed := time.Since(began)
	share := float64(cpuTime(t, cluster)-before) / float64(elapsed)
	kilobits := 8 * (sentToClients(cluster) - sentBefore) / 1000
	t.Logf("a replica uses %.1f %% of a core, and sends its clients %.0f kbit/s", 100*share, kilobits/elapsed.Seconds())
	return share
}

func receiveAll(watch clientv3.WatchChan) error {
	next := 0
	for response := range watch {
		for _, event := range response.Events {
			if got := string(bytes.TrimSpace(event.Kv.Value)); got != strconv.Itoa(next) {
				return fmt.Errorf("expected event %d, but got %s", next, got)
			}
			next++
		}
		if next == putsPerRound {
			return nil
		}
	}
	return fmt.Errorf("the watch has ended after %d events", next)
}

func TestReadersScaleWithGateways(t *testing.T) {
	const watching, maxRatio = 128, 4
	alone := servers.StartCluster(t, servers.Options{Gateways: 1})
	watched := servers.StartCluster(t, servers.Options{Gateways: watching})
	var clients []*clientv3.Client
	for gateway := range watching {
		clients = append(clients, connect(t, watched, gateway))
	}

	var ratios []float64
	for range rounds {
		t.Log("without watches:")
		without := writeSteadily(t, alone, connect(t, alone, 0))

		ctx, cancel := context.WithTimeout(t.Context(), servers.Patience)
		var watches errgroup.Group
		for _, client := range clients {
			watch := client.Watch(ctx, "feed", clientv3.WithCreatedNotify())
			<-watch
			watches.Go(func() error { return receiveAll(watch) })
		}
		t.Logf("with %d watching gateways:", watching)
		with := writeSteadily(t, watched, clients[0])
		servers.Check(t, watches.Wait())
		cancel()

		ratios = append(ratios, with/without)
	}
	slices.Sort(ratios)
	if median := ratios[rounds/2]; median > maxRatio {
		t.Errorf("a replica needs %.1f times as much CPU time", median)
	}
	t.Logf("ratios %.1f; a gateway has %.0f MiB of memory", ratios, watched.Metric(servers.Gateway(1), "process_resident_memory_bytes")/(1<<20))
}
