package locks

import (
	"context"
	"errors"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
)

var lock = service{acquire: func(ctx context.Context, c client, name []byte, lease int64) (holding, error) {
	response, err := c.locks.Lock(ctx, &v3lockpb.LockRequest{Name: name, Lease: lease})
	return holding{string(response.GetKey()), func(ctx context.Context, c client) error {
		_, err := c.locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: response.Key})
		return err
	}}, err
}}

func TestLock(t *testing.T) {
	t.Parallel()
	tests := lock.tests()
	tests["RevisionShowsPreviousHolder"] = testRevisionShowsPreviousHolder
	tests["RevisionIsAFencingToken"] = testRevisionIsAFencingToken
	tests["ExcludesClientLibrary"] = testExcludesClientLibrary
	tests["ErrorOfWaiterWithoutLease"] = testErrorOfWaiterWithoutLease
	tests["UnlockWithoutKey"] = testUnlockWithoutKey
	runOnAllTargets(t, tests)
}

// A read at the revision of the response must include all that the previous holder has written.
func testRevisionShowsPreviousHolder(f *fixture) {
	held, lease := lock.hold(f, f.a, f.grant(longTTL)), f.grant(longTTL)
	revisions := make(chan int64, 1)
	go func() {
		// After an error, the revision is 0.
		response, _ := f.b.locks.Lock(f.ctx, &v3lockpb.LockRequest{Name: f.name, Lease: lease})
		revisions <- response.GetHeader().GetRevision()
	}()
	f.awaitQueued(lease, true)
	written, err := f.a.Put(f.ctx, "data of "+string(f.name), "")
	f.check(err)
	f.check(held.release(f.ctx, f.a))
	if revision := <-revisions; revision <= written.Header.Revision {
		f.Errorf("the lock has the revision %d, but its previous holder wrote at %d", revision, written.Header.Revision)
	}
}

// The caller must hold the lock at the revision of the response, even if its lease ends during the call.
// Otherwise it could get a higher token than the next holder.
func testRevisionIsAFencingToken(f *fixture) {
	var duration time.Duration
	for round := range 60 {
		lease := f.grant(longTTL)
		revoked := make(chan error, 1)
		delay := duration * time.Duration(round%10) / 10
		revoke := func() {
			_, err := f.b.Revoke(f.ctx, clientv3.LeaseID(lease))
			revoked <- err
		}

		// Every tenth call is left alone, and shows how long a call takes at present.
		if delay > 0 {
			time.AfterFunc(delay, revoke)
		}
		began := time.Now()
		response, failure := f.a.locks.Lock(f.ctx, &v3lockpb.LockRequest{Name: f.name, Lease: lease})
		if delay == 0 {
			f.check(failure)
			duration = time.Since(began)
			revoke()
		}
		f.check(<-revoked)

		if failure == nil {
			then, err := f.b.Get(f.ctx, string(response.Key), clientv3.WithRev(response.Header.Revision))
			f.check(err)
			if then.Count == 0 {
				f.Errorf("%s did not exist at the revision %d of its response", response.Key, response.Header.Revision)
			}
		}
	}
}

// etcd's client library implements locks itself, with the same keys.
func testExcludesClientLibrary(f *fixture) {
	session, err := concurrency.NewSession(f.b.Client, concurrency.WithTTL(int(longTTL.Seconds())))
	f.check(err)
	defer session.Close()
	mutex := concurrency.NewMutex(session, string(f.name))
	f.check(mutex.Lock(f.ctx))
	next := lock.enqueue(f, f.a, f.grant(longTTL))
	handOver(f, holding{mutex.Key(), func(ctx context.Context, _ client) error { return mutex.Unlock(ctx) }}, f.b, next)
	if err := mutex.TryLock(f.ctx); !errors.Is(err, concurrency.ErrLocked) {
		f.Errorf("TryLock of a held lock returns %v", err)
	}
}

func testErrorOfWaiterWithoutLease(f *fixture) {
	held := lock.hold(f, f.a, f.grant(longTTL))
	lost := lock.enqueue(f, f.b, f.grant(longTTL))
	f.revoke(lost.lease)
	f.check(held.release(f.ctx, f.a))
	<-lost.done
	f.requireError(lost.err, codes.Unknown, concurrency.ErrSessionExpired.Error())
}

func testUnlockWithoutKey(f *fixture) {
	_, err := f.a.locks.Unlock(f.ctx, &v3lockpb.UnlockRequest{})
	f.requireError(err, codes.Unknown, "etcdserver: key is not provided")
}
