// Package locks tests the gRPC services Lock and Election. The same tests run against etcd.
package locks

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/tests/servers"
)

const (
	// No lease with this TTL expires during a test.
	longTTL = time.Hour
	// Long enough to be renewed on a slow machine.
	shortTTL = 5 * time.Second
)

type client struct {
	*clientv3.Client
	locks     v3lockpb.LockClient
	elections v3electionpb.ElectionClient
}

// A fixture belongs to one test, and has one name for a lock or an election.
type fixture struct {
	*testing.T
	ctx    context.Context
	name   []byte
	isEtcd bool
	// Clients of two gateways.
	a, b client
}

// Runs tests in parallel, on one deployment of each target.
func runOnAllTargets(t *testing.T, tests map[string]func(*fixture)) {
	servers.ForEachTarget(t, func(t *testing.T, target *servers.Target) {
		addresses := target.Start(t, 2)
		for name, test := range tests {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				ctx, cancel := context.WithTimeout(t.Context(), servers.Patience)
				defer cancel()
				test(&fixture{t, ctx, []byte(name), target.IsEtcd, connect(t, addresses[0]), connect(t, addresses[1])})
			})
		}
	})
}

func connect(t *testing.T, address string) client {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
	servers.Check(t, err)
	t.Cleanup(func() { c.Close() })
	return client{c, v3lockpb.NewLockClient(c.ActiveConnection()), v3electionpb.NewElectionClient(c.ActiveConnection())}
}

// Alternates between the gateways.
func (f *fixture) client(index int) client { return []client{f.a, f.b}[index%2] }

func (f *fixture) check(err error) {
	f.Helper()
	servers.Check(f, err)
}

func (f *fixture) requireError(err error, code codes.Code, message string) {
	f.Helper()
	if got := status.Convert(err); got.Code() != code || got.Message() != message {
		f.Errorf("got %v %q instead of %v %q", got.Code(), got.Message(), code, message)
	}
}

func (f *fixture) grant(ttl time.Duration) int64 {
	f.Helper()
	response, err := f.a.Grant(f.ctx, int64(ttl.Seconds()))
	f.check(err)
	return int64(response.ID)
}

func (f *fixture) revoke(lease int64) {
	f.Helper()
	_, err := f.b.Revoke(f.ctx, clientv3.LeaseID(lease))
	f.check(err)
}

// A mortalLease lives until its function end is called, and then expires or is revoked.
type mortalLease struct {
	id int64
	// Returns the time before which the lease's keys must not be deleted.
	end func() time.Time
}

func (f *fixture) grantToRevoke() mortalLease {
	id := f.grant(longTTL)
	return mortalLease{id, func() time.Time {
		defer f.revoke(id)
		return time.Now()
	}}
}

func (f *fixture) grantToExpire() mortalLease {
	id := f.grant(shortTTL)
	renewing, stop := context.WithCancel(f.ctx)
	f.Cleanup(stop)
	_, err := f.a.KeepAlive(renewing, clientv3.LeaseID(id))
	f.check(err)
	return mortalLease{id, func() time.Time {
		stop()
		sent := time.Now()
		_, err := f.a.KeepAliveOnce(f.ctx, clientv3.LeaseID(id))
		f.check(err)
		return sent.Add(shortTTL)
	}}
}

func (f *fixture) keyOf(lease int64) string { return fmt.Sprintf("%s/%x", f.name, lease) }

// Returns the leases of the holder and the waiters, in their order.
func (f *fixture) queue() (leases []int64) {
	f.Helper()
	response, err := f.b.Get(f.ctx, string(f.name)+"/", clientv3.WithPrefix(),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	f.check(err)
	for _, item := range response.Kvs {
		leases = append(leases, item.Lease)
	}
	return leases
}

func (f *fixture) requireQueue(leases ...int64) {
	f.Helper()
	if queue := f.queue(); !slices.Equal(queue, leases) {
		f.Fatalf("the queue has the leases %x instead of %x", queue, leases)
	}
}

// Waits until the queue has this lease, or until it lacks it.
func (f *fixture) awaitQueued(lease int64, isQueued bool) {
	f.Helper()
	what := fmt.Sprintf("it is %v that lease %x is in the queue", isQueued, lease)
	servers.Await(f, what, func() bool { return slices.Contains(f.queue(), lease) == isQueued })
}
