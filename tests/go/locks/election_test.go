package locks

import (
	"context"
	"strconv"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	pb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/codes"
)

// The value of a candidate that election.acquire has entered.
const candidate = "candidate"

var election = service{
	acquire: func(ctx context.Context, c client, name []byte, lease int64) (holding, error) {
		response, err := c.elections.Campaign(ctx, &pb.CampaignRequest{Name: name, Lease: lease, Value: []byte(candidate)})
		return holding{string(response.GetLeader().GetKey()), func(ctx context.Context, c client) error {
			_, err := c.elections.Resign(ctx, &pb.ResignRequest{Leader: response.Leader})
			return err
		}}, err
	},
	etcdIgnoresLostLease: true,
}

func TestElection(t *testing.T) {
	t.Parallel()
	tests := election.tests()
	tests["Leader"] = testLeader
	tests["Proclaim"] = testProclaim
	tests["CampaignChangesValue"] = testCampaignChangesValue
	tests["StaleLeaderKey"] = testStaleLeaderKey
	tests["ProclaimWithoutLease"] = testProclaimWithoutLease
	tests["ObserveFollowsLeaders"] = testObserveFollowsLeaders
	tests["ObserveKeepsOrder"] = testObserveKeepsOrder
	tests["MissingLeaderKey"] = testMissingLeaderKey
	runOnAllTargets(t, tests)
}

func (f *fixture) campaign(c client, lease int64, value string) *pb.LeaderKey {
	f.Helper()
	response, err := c.elections.Campaign(f.ctx, &pb.CampaignRequest{Name: f.name, Lease: lease, Value: []byte(value)})
	f.check(err)
	return response.Leader
}

func (f *fixture) proclaim(c client, leader *pb.LeaderKey, value string) error {
	_, err := c.elections.Proclaim(f.ctx, &pb.ProclaimRequest{Leader: leader, Value: []byte(value)})
	return err
}

func (f *fixture) resign(c client, leader *pb.LeaderKey) error {
	_, err := c.elections.Resign(f.ctx, &pb.ResignRequest{Leader: leader})
	return err
}

func (f *fixture) requireItem(item *mvccpb.KeyValue, lease int64, value string) {
	f.Helper()
	if string(item.Key) != f.keyOf(lease) || item.Lease != lease || string(item.Value) != value {
		f.Fatalf("the leader is {%v} instead of lease %d with the value %q", item, lease, value)
	}
}

// Asks both gateways.
func (f *fixture) requireLeader(lease int64, value string) (item *mvccpb.KeyValue) {
	f.Helper()
	for _, c := range []client{f.b, f.a} {
		response, err := c.elections.Leader(f.ctx, &pb.LeaderRequest{Name: f.name})
		f.check(err)
		item = response.Kv
		f.requireItem(item, lease, value)
	}
	return item
}

func (f *fixture) requireNoLeader() {
	f.Helper()
	_, err := f.b.elections.Leader(f.ctx, &pb.LeaderRequest{Name: f.name})
	f.requireError(err, codes.Unknown, "election: no leader")
}

// Returns a function that waits for the next leader.
func (f *fixture) observe(c client) func() *mvccpb.KeyValue {
	stream, err := c.elections.Observe(f.ctx, &pb.LeaderRequest{Name: f.name})
	f.check(err)
	return func() *mvccpb.KeyValue {
		f.Helper()
		response, err := stream.Recv()
		f.check(err)
		return response.Kv
	}
}

func testLeader(f *fixture) {
	f.requireNoLeader()
	lease := f.grant(longTTL)
	leader := f.campaign(f.a, lease, "first")
	next := election.enqueue(f, f.b, f.grant(longTTL))
	item := f.requireLeader(lease, "first")
	if string(leader.Name) != string(f.name) || string(leader.Key) != f.keyOf(lease) || leader.Lease != lease ||
		leader.Rev != item.CreateRevision {
		f.Errorf("the leader key {%v} does not describe {%v}", leader, item)
	}
	f.check(f.resign(f.b, leader))
	f.requireLeader(next.lease, candidate)
	next.requireHolding(f)
	f.check(next.release(f.ctx, f.a))
	f.requireNoLeader()
}

func testProclaim(f *fixture) {
	leader := f.campaign(f.a, f.grant(longTTL), "first")
	next := election.enqueue(f, f.a, f.grant(longTTL))
	response, err := f.b.elections.Proclaim(f.ctx, &pb.ProclaimRequest{Leader: leader, Value: []byte("second")})
	f.check(err)
	item := f.requireLeader(leader.Lease, "second")
	if item.CreateRevision != leader.Rev || item.ModRevision != response.Header.Revision {
		f.Errorf("the leader {%v} is {%v} after a proclamation at %d", leader, item, response.Header.Revision)
	}
	resign := func(_ context.Context, c client) error { return f.resign(c, leader) }
	handOver(f, holding{string(leader.Key), resign}, f.a, next)
}

func testCampaignChangesValue(f *fixture) {
	first := f.campaign(f.a, f.grant(longTTL), "first")
	if second := f.campaign(f.b, first.Lease, "second"); second.Rev != first.Rev {
		f.Errorf("the leader's revision has changed from %d to %d", first.Rev, second.Rev)
	}
	f.requireLeader(first.Lease, "second")
}

// The key of a previous term has no power, even if the same lease leads again.
func testStaleLeaderKey(f *fixture) {
	stale := f.campaign(f.a, f.grant(longTTL), "first")
	f.check(f.resign(f.a, stale))
	f.requireError(f.proclaim(f.b, stale, "late"), codes.Unknown, "election: not leader")
	f.requireNoLeader()
	f.campaign(f.b, stale.Lease, "second")
	f.requireError(f.proclaim(f.a, stale, "late"), codes.Unknown, "election: not leader")
	f.check(f.resign(f.a, stale))
	f.requireLeader(stale.Lease, "second")
}

func testProclaimWithoutLease(f *fixture) {
	leader := f.campaign(f.a, f.grant(longTTL), "first")
	f.revoke(leader.Lease)
	f.requireError(f.proclaim(f.a, leader, "late"), codes.Unknown, "election: not leader")
	f.requireNoLeader()
}

// Each step requires the very next response, so a waiter or a repeated leader in the stream fails the test.
func testObserveFollowsLeaders(f *fixture) {
	early := f.observe(f.b)
	first := f.campaign(f.a, f.grant(longTTL), "first")
	f.requireItem(early(), first.Lease, "first")
	late := f.observe(f.a)
	f.requireItem(late(), first.Lease, "first")
	requireObserved := func(lease int64, value string) {
		f.Helper()
		f.requireItem(early(), lease, value)
		f.requireItem(late(), lease, value)
	}
	second := election.enqueue(f, f.b, f.grant(longTTL))
	f.check(f.proclaim(f.a, first, "changed"))
	requireObserved(first.Lease, "changed")
	f.check(f.resign(f.a, first))
	requireObserved(second.lease, candidate)
	f.revoke(second.lease)
	third := f.campaign(f.b, f.grant(longTTL), "third")
	requireObserved(third.Lease, "third")
}

// etcd promises an observer the latest value, but not every one before it.
func testObserveKeepsOrder(f *fixture) {
	const last = 20
	leader, next := f.campaign(f.a, f.grant(longTTL), "0"), f.observe(f.b)
	f.requireItem(next(), leader.Lease, "0")
	for value := 1; value <= last; value++ {
		f.check(f.proclaim(f.a, leader, strconv.Itoa(value)))
	}
	count := 0
	for previous := 0; previous < last; count++ {
		value, err := strconv.Atoi(string(next().Value))
		f.check(err)
		if value <= previous {
			f.Fatalf("the observer got %d after %d", value, previous)
		}
		previous = value
	}
	f.Logf("the observer got %d of %d values", count, last)
}

func testMissingLeaderKey(f *fixture) {
	f.requireError(f.proclaim(f.a, nil, ""), codes.Unknown, `"leader" field must be provided`)
	f.requireError(f.resign(f.a, nil), codes.Unknown, `"leader" field must be provided`)
}
