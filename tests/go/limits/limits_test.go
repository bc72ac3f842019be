// Package limits requires that large workloads work with default settings, on etcd and on the gateway.
// With -v, the tests print how long they take.
package limits

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"quorate/tests/servers"
)

// etcd allows 128 operations in a transaction.
const putsPerTransaction = 128

// A store is empty at first, and belongs to one test.
type store struct {
	*testing.T
	ctx    context.Context
	client *clientv3.Client
	// Nil for etcd.
	cluster *servers.Cluster
}

// Runs a test on etcd, and then on a correct cluster.
func onBoth(t *testing.T, test func(*store)) {
	run := func(t *testing.T, address string, cluster *servers.Cluster) {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
		servers.Check(t, err)
		defer client.Close()
		test(&store{t, t.Context(), client, cluster})
	}
	t.Run("etcd", func(t *testing.T) { run(t, servers.StartEtcd(t), nil) })
	t.Run("gateway", func(t *testing.T) {
		cluster := servers.StartCluster(t, servers.Options{Gateways: 1})
		run(t, cluster.Address(servers.Gateway(0)), cluster)
	})
}

// Returns a function that returns a result, or fails the test.
func must[T any](result T, err error) func(*store) T {
	return func(s *store) T {
		s.Helper()
		servers.Check(s.T, err)
		return result
	}
}

func (s *store) expect(what string, found, expected any) {
	s.Helper()
	if fmt.Sprint(found) != fmt.Sprint(expected) {
		s.Errorf("%s: found %.200v, expected %.200v", what, fmt.Sprint(found), fmt.Sprint(expected))
	}
}

func (s *store) timed(what string, work func()) {
	start := time.Now()
	work()
	s.Logf("%s: %.2f s", what, time.Since(start).Seconds())
}

// Makes this many calls, a few at a time.
func (s *store) each(count, atOnce int, call func(i int) error) {
	s.Helper()
	var calls errgroup.Group
	calls.SetLimit(atOnce)
	for i := range count {
		calls.Go(func() error { return call(i) })
	}
	servers.Check(s.T, calls.Wait())
}

// Writes this many values. The pattern has one number, which starts again after `keys`.
func (s *store) write(pattern string, count, keys, valueBytes int, options ...clientv3.OpOption) {
	s.Helper()
	value, step := strings.Repeat("v", valueBytes), min(putsPerTransaction, keys, 1+500_000/(valueBytes+1))
	s.each((count+step-1)/step, 8, func(part int) error {
		var puts []clientv3.Op
		for i := part * step; i < min(count, (part+1)*step); i++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf(pattern, i%keys), value, options...))
		}
		_, err := s.client.Txn(s.ctx).Then(puts...).Commit()
		return err
	})
}

func (s *store) put(key string, options ...clientv3.OpOption) (revision int64) {
	return must(s.client.Put(s.ctx, key, "", options...))(s).Header.Revision
}

func (s *store) count(prefix string, options ...clientv3.OpOption) int64 {
	return must(s.client.Get(s.ctx, prefix, append(options, clientv3.WithPrefix(), clientv3.WithCountOnly())...))(s).Count
}

// Receives events until there are this many.
func (s *store) receive(watch clientv3.WatchChan, count int) {
	s.Helper()
	for count > 0 {
		response, isOpen := <-watch
		if !isOpen || response.Err() != nil {
			s.Fatalf("the watch has ended with %d events missing: %v", count, response.Err())
		}
		count -= len(response.Events)
	}
	s.expect("missing events", count, 0)
}
