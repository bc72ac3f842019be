package locks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

// A service is Lock or Election. Both are a queue of leases, in which the first one holds the name.
type service struct {
	// Blocks until the lease holds the name.
	acquire func(ctx context.Context, c client, name []byte, lease int64) (holding, error)
	// Whether etcd reports success to a waiter whose lease is gone. A gateway never may.
	etcdIgnoresLostLease bool
}

type holding struct {
	key     string
	release func(context.Context, client) error
}

// A call of acquire that runs in the background.
type waiter struct {
	lease  int64
	cancel func()
	done   chan struct{}
	// These are valid when done is closed.
	holding
	err      error
	returned time.Time
}

// The tests that both services must pass.
func (s service) tests() map[string]func(*fixture) {
	return map[string]func(*fixture){
		"MutualExclusion":   s.testMutualExclusion,
		"FirstInFirstOut":   s.testFirstInFirstOut,
		"HolderIsRevoked":   func(f *fixture) { s.testHolderLosesLease(f, f.grantToRevoke()) },
		"HolderExpires":     func(f *fixture) { s.testHolderLosesLease(f, f.grantToExpire()) },
		"WaiterIsRevoked":   func(f *fixture) { s.testWaiterLosesLease(f, f.grantToRevoke()) },
		"WaiterExpires":     func(f *fixture) { s.testWaiterLosesLease(f, f.grantToExpire()) },
		"WaiterCancels":     s.testWaiterCancels,
		"HolderAsksAgain":   s.testHolderAsksAgain,
		"ReleaseIsRepeated": s.testReleaseIsRepeated,
		"EveryKeyExcludes":  s.testEveryKeyExcludes,
		"NamesAreSeparate":  s.testNamesAreSeparate,
		"WithoutLease":      s.testWithoutLease,
		"UnknownLease":      s.testUnknownLease,
	}
}

func (s service) hold(f *fixture, c client, lease int64) holding {
	f.Helper()
	held, err := s.acquire(f.ctx, c, f.name, lease)
	f.check(err)
	return held
}

// Returns when the lease is in the queue.
func (s service) enqueue(f *fixture, c client, lease int64) *waiter {
	ctx, cancel := context.WithCancel(f.ctx)
	w := &waiter{lease: lease, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(w.done)
		w.holding, w.err = s.acquire(ctx, c, f.name, lease)
		w.returned = time.Now()
	}()
	f.awaitQueued(lease, true)
	return w
}

func (w *waiter) requireHolding(f *fixture) {
	f.Helper()
	<-w.done
	f.check(w.err)
	if w.key != f.keyOf(w.lease) {
		f.Fatalf("the key is %s instead of %s", w.key, f.keyOf(w.lease))
	}
}

// Releases a name, and requires that the next waiter gets it, but not earlier.
func handOver(f *fixture, held holding, c client, next *waiter) {
	f.Helper()
	// Two writes and a read give a server the time to wake the waiter wrongly.
	f.revoke(f.grant(longTTL))
	f.queue()
	released := time.Now()
	f.check(held.release(f.ctx, c))
	next.requireHolding(f)
	if next.returned.Before(released) {
		f.Fatalf("%s was granted while %s was held", next.key, held.key)
	}
}

// Only the name protects a counter, which each holder reads and then writes.
func (s service) testMutualExclusion(f *fixture) {
	workers, rounds := 8, 5
	if testing.Short() {
		workers, rounds = 4, 3
	}
	counter := "counter of " + string(f.name)
	_, err := f.a.Put(f.ctx, counter, "0")
	f.check(err)
	var holders atomic.Int32
	increment := func(c client, lease int64) error {
		held, err := s.acquire(f.ctx, c, f.name, lease)
		if err != nil {
			return err
		}
		if holders.Add(1) > 1 {
			f.Error("two clients hold the name")
		}
		read, err := c.Get(f.ctx, counter)
		if err == nil {
			count, _ := strconv.Atoi(string(read.Kvs[0].Value))
			_, err = c.Put(f.ctx, counter, strconv.Itoa(count+1))
		}
		holders.Add(-1)
		return errors.Join(err, held.release(f.ctx, c))
	}
	var running sync.WaitGroup
	for worker := range workers {
		lease := f.grant(longTTL)
		running.Go(func() {
			for round := range rounds {
				if err := increment(f.client(worker+round), lease); err != nil {
					f.Error(err)
				}
			}
		})
	}
	running.Wait()
	read, err := f.b.Get(f.ctx, counter)
	f.check(err)
	if count := string(read.Kvs[0].Value); count != strconv.Itoa(workers*rounds) {
		f.Errorf("the counter is %s after %d increments", count, workers*rounds)
	}
	f.requireQueue()
}

func (s service) testFirstInFirstOut(f *fixture) {
	var leases []int64
	for range 5 {
		leases = append(leases, f.grant(longTTL))
	}
	// The order of arrival is neither that of the keys nor its reverse.
	slices.Sort(leases)
	leases = []int64{leases[3], leases[0], leases[4], leases[1], leases[2]}
	held := s.hold(f, f.a, f.grant(longTTL))
	var waiters []*waiter
	for index, lease := range leases {
		waiters = append(waiters, s.enqueue(f, f.client(index), lease))
	}
	for index, next := range waiters {
		// A name can be released through another gateway than the one that granted it.
		handOver(f, held, f.client(index), next)
		f.requireQueue(leases[index:]...)
		held = next.holding
	}
}

func (s service) testHolderLosesLease(f *fixture, lease mortalLease) {
	s.hold(f, f.a, lease.id)
	next := s.enqueue(f, f.b, f.grant(longTTL))
	earliest := lease.end()
	next.requireHolding(f)
	if early := earliest.Sub(next.returned); early > 0 {
		f.Errorf("the holder has lost the name %v before its lease", early)
	}
	f.requireQueue(next.lease)
}

// The last waiter watches the key before its own. When that is deleted, it must go on to wait for the holder.
func (s service) testWaiterLosesLease(f *fixture, lease mortalLease) {
	held := s.hold(f, f.a, f.grant(longTTL))
	lost := s.enqueue(f, f.b, lease.id)
	last := s.enqueue(f, f.a, f.grant(longTTL))
	lease.end()
	f.awaitQueued(lost.lease, false)
	handOver(f, held, f.a, last)
	f.requireQueue(last.lease)
	<-lost.done
	if lost.err == nil && !(f.isEtcd && s.etcdIgnoresLostLease) {
		f.Error("a waiter without a lease was told that it holds the name")
	}
}

// Other recipes name their keys differently, and a holder may overwrite its key without its lease.
func (s service) testEveryKeyExcludes(f *fixture) {
	name, lease := string(f.name), f.grant(longTTL)
	for key, keyLease := range map[string]int64{
		f.keyOf(lease):                    0,
		fmt.Sprintf("%s/%d", name, lease): lease,
		name + "/-1a":                     lease,
		name + "/inner/1a":                lease,
	} {
		_, err := f.a.Put(f.ctx, key, "", clientv3.WithLease(clientv3.LeaseID(keyLease)))
		f.check(err)
		next := s.enqueue(f, f.b, f.grant(longTTL))
		handOver(f, holding{key, func(ctx context.Context, c client) error {
			_, err := c.Delete(ctx, key)
			return err
		}}, f.a, next)
		f.check(next.release(f.ctx, f.a))
	}
}

func (s service) testWaiterCancels(f *fixture) {
	held := s.hold(f, f.a, f.grant(longTTL))
	cancelled := s.enqueue(f, f.b, f.grant(longTTL))
	last := s.enqueue(f, f.a, f.grant(longTTL))
	cancelled.cancel()
	<-cancelled.done
	f.requireError(cancelled.err, codes.Canceled, "context canceled")
	f.awaitQueued(cancelled.lease, false)
	// Its lease is still valid, and goes to the end of the queue.
	again := s.enqueue(f, f.b, cancelled.lease)
	handOver(f, held, f.a, last)
	handOver(f, last.holding, f.b, again)
}

// A client repeats its call after it has lost the response.
func (s service) testHolderAsksAgain(f *fixture) {
	lease := f.grant(longTTL)
	first := s.hold(f, f.a, lease)
	next := s.enqueue(f, f.a, f.grant(longTTL))
	second := s.hold(f, f.b, lease)
	if first.key != second.key {
		f.Errorf("one lease has the keys %s and %s", first.key, second.key)
	}
	f.requireQueue(lease, next.lease)
	handOver(f, first, f.a, next)
}

func (s service) testReleaseIsRepeated(f *fixture) {
	held := s.hold(f, f.a, f.grant(longTTL))
	next := s.enqueue(f, f.b, f.grant(longTTL))
	handOver(f, held, f.a, next)
	f.check(held.release(f.ctx, f.b))
	f.requireQueue(next.lease)
}

func (s service) testNamesAreSeparate(f *fixture) {
	for _, suffix := range []string{"-longer", "0"} {
		_, err := s.acquire(f.ctx, f.a, []byte(string(f.name)+suffix), f.grant(longTTL))
		f.check(err)
	}
	s.hold(f, f.b, f.grant(longTTL))
}

func (s service) testWithoutLease(f *fixture) {
	held := s.hold(f, f.a, 0)
	queue := f.queue()
	if len(queue) != 1 || held.key != f.keyOf(queue[0]) {
		f.Fatalf("the key is %s, and the queue has the leases %x", held.key, queue)
	}
	lease, err := f.b.TimeToLive(f.ctx, clientv3.LeaseID(queue[0]))
	f.check(err)
	if lease.GrantedTTL != 60 {
		f.Errorf("the server has granted a lease for %d seconds instead of 60", lease.GrantedTTL)
	}
}

func (s service) testUnknownLease(f *fixture) {
	lease := f.grant(longTTL)
	f.revoke(lease)
	_, err := s.acquire(f.ctx, f.a, f.name, lease)
	f.requireError(err, codes.Unknown, "etcdserver: requested lease not found")
	f.requireQueue()
}
