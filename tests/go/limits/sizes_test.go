package limits

import (
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/tests/servers"
)

func TestLargestRequest(t *testing.T) {
	onBoth(t, func(s *store) {
		key := strings.Repeat("k", 4096)
		value := strings.Repeat("v", 1536<<10-len(key)-100)
		watch := s.client.Watch(s.ctx, key, clientv3.WithRev(1), clientv3.WithPrevKV())
		must(s.client.Put(s.ctx, key, value))(s)
		previous := must(s.client.Put(s.ctx, key, value, clientv3.WithPrevKV()))(s).PrevKv
		s.expect("the previous value", len(previous.Value), len(value))
		s.expect("the value", len(must(s.client.Get(s.ctx, key))(s).Kvs[0].Value), len(value))
		s.expect("keys after it", len(must(s.client.Get(s.ctx, key+"\x00", clientv3.WithFromKey()))(s).Kvs), 0)
		s.receive(watch, 2)
	})
}

func TestLargeResults(t *testing.T) {
	onBoth(t, func(s *store) {
		s.write("a/%d", 5000, 5000, 1000)
		list := clientv3.OpGet("a/", clientv3.WithPrefix())
		results := must(s.client.Txn(s.ctx).Then(clientv3.OpPut("a/new", ""), list).Commit())(s).Responses
		s.expect("listed keys", len(results[1].GetResponseRange().Kvs), 5001)
		deleted := must(s.client.Delete(s.ctx, "a/", clientv3.WithPrefix(), clientv3.WithPrevKV()))(s)
		s.expect("previous values", len(deleted.PrevKvs), 5001)
	})
}

// Kubernetes attaches 1,000 events to a lease. Their keys have up to 336 bytes.
func TestLongLeaseWithEvents(t *testing.T) {
	onBoth(t, func(s *store) {
		const week = 7 * 24 * 3600
		lease := must(s.client.Grant(s.ctx, week))(s)
		s.expect("the TTL", lease.TTL, week)
		s.write("events/%-329d", 1000, 1000, 700, clientv3.WithLease(lease.ID))
		s.expect("its keys", len(must(s.client.TimeToLive(s.ctx, lease.ID, clientv3.WithAttachedKeys()))(s).Keys), 1000)
		must(s.client.Revoke(s.ctx, lease.ID))(s)
		s.expect("remaining keys", s.count("events/"), 0)
	})
}

func TestManyLeases(t *testing.T) {
	onBoth(t, func(s *store) {
		s.timed("100,000 grants", func() {
			s.each(100_000, 256, func(int) error { _, err := s.client.Grant(s.ctx, 3600); return err })
		})
		s.expect("leases", len(must(s.client.Leases(s.ctx))(s).Leases), 100_000)
	})
}

// The deletion is atomic, and costs no view and no lease.
func TestLargeDeletion(t *testing.T) {
	onBoth(t, func(s *store) {
		s.write("files/%08d", 100_000, 100_000, 100)
		lease := must(s.client.Grant(s.ctx, 5))(s).ID
		must(s.client.KeepAlive(s.ctx, lease))(s)
		before := s.put("leader", clientv3.WithLease(lease))
		watch := s.client.Watch(s.ctx, "files/", clientv3.WithPrefix(), clientv3.WithRev(before))
		s.timed("deleting 100,000 keys", func() {
			deleted := must(s.client.Delete(s.ctx, "files/", clientv3.WithPrefix()))(s)
			s.expect("deleted keys and the revision", []int64{deleted.Deleted, deleted.Header.Revision}, []int64{100_000, before + 1})
		})
		s.timed("the next put", func() { s.put("next") })
		s.receive(watch, 100_000)
		s.expect("keys before", s.count("files/", clientv3.WithRev(before)), 100_000)
		s.expect("keys of the lease", s.count("leader"), 1)
		for replica := servers.Node(0); s.cluster != nil && replica < servers.Replicas; replica++ {
			timeouts := s.cluster.Metric(replica, `quorate_view_changes_requested_total\{cause="(?:silence|deadline)"\}`)
			s.expect("view changes after a timeout", timeouts, 0)
		}
	})
}

func TestPages(t *testing.T) {
	const keys, limit, prefix = 100_000, 500, "/registry/pods/"
	const pod = prefix + "production/checkout-service-7d9f8b6c5d-%06d"
	onBoth(t, func(s *store) {
		s.write(pod, keys, keys, 1000)
		page := func(from string, revision int64) (*clientv3.GetResponse, error) {
			end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
			return s.client.Get(s.ctx, from, end, clientv3.WithLimit(limit), clientv3.WithRev(revision))
		}
		s.timed("300 first pages at once", func() {
			s.each(300, 300, func(int) error { _, err := page(prefix, 0); return err })
		})
		defer s.repeat(100*time.Millisecond, func(i int) { s.client.Put(s.ctx, fmt.Sprintf(pod, i*7919%keys), "") })()
		for _, name := range []string{"a list in pages beside 10 puts/s", "the same again"} {
			s.timed(name, func() {
				revision, from := s.put("start"), prefix
				for left := keys; left > 0; left -= limit {
					found := must(page(from, revision))(s)
					s.expect("a page", []any{len(found.Kvs), found.Count, found.More}, []any{limit, left, left > limit})
					from = string(found.Kvs[limit-1].Key) + "\x00"
				}
			})
		}
	})
}

// The replicas cut a page that passes very many later keys.
func TestLastPageBeforeManyNewKeys(t *testing.T) {
	onBoth(t, func(s *store) {
		s.write("a/%d", 10, 10, 0)
		revision := s.put("start")
		s.write("a/new/%d", 50_000, 50_000, 0)
		found := must(s.client.Get(s.ctx, "a/", clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithLimit(10)))(s)
		s.expect("the page", []any{len(found.Kvs), found.Count, found.More}, []any{10, 10, false})
	})
}

// Makes calls in the background, until the returned function is called.
func (s *store) repeat(pause time.Duration, call func(i int)) (stop func()) {
	stopped := make(chan struct{})
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stopped:
				return
			case <-time.After(pause):
				call(i)
			}
		}
	}()
	return func() { stopped <- struct{}{} }
}

func TestReplay(t *testing.T) {
	onBoth(t, func(s *store) {
		s.write("hot/%d", 256_000, putsPerTransaction, 0)
		latest := s.put("end")
		for _, changes := range []int{64_000, 256_000} {
			s.timed(fmt.Sprintf("a watch that is %d changes behind", changes), func() {
				start := clientv3.WithRev(latest - int64(changes/putsPerTransaction))
				s.receive(s.client.Watch(s.ctx, "hot/", clientv3.WithPrefix(), start), changes)
			})
		}
	})
}

func TestHistoryOf300Megabytes(t *testing.T) {
	onBoth(t, func(s *store) {
		first := s.put("config")
		s.write("node/%d", 3000, 100, 100_000)
		s.put("config")
		s.expect("keys at the first revision", s.count("", clientv3.WithRev(first)), 1)
		s.receive(s.client.Watch(s.ctx, "config", clientv3.WithRev(first)), 2)
		must(s.client.Compact(s.ctx, first))(s)
	})
}

func TestManyWatches(t *testing.T) {
	const count = 10_100
	onBoth(t, func(s *store) {
		puts := func() { s.each(200, 1, func(int) error { _, err := s.client.Put(s.ctx, "other", ""); return err }) }
		s.timed("200 puts", puts)
		watches, start := make([]clientv3.WatchChan, count), s.put("start")
		s.timed("10,100 watches on one stream", func() {
			for i := range watches {
				watches[i] = s.client.Watch(s.ctx, fmt.Sprintf("w/%d", i), clientv3.WithRev(start))
			}
		})
		s.timed("200 puts beside them", puts)
		s.write("w/%d", count, count, 10)
		receive := func() {
			for _, watch := range watches {
				s.receive(watch, 1)
			}
		}
		receive()
		s.write("w/other/%d", 90_000, 90_000, 0)
		s.timed("their events of a deletion of 100,000 keys", func() {
			must(s.client.Delete(s.ctx, "w/", clientv3.WithPrefix()))(s)
			receive()
		})
	})
}
