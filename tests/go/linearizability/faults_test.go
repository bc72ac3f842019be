package linearizability

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/tests/servers"
)

// Operations that each working gateway must complete during each fault, and again after it.
var operationsPerPhase int64 = 30

// Only one replica ever lies, because the limit of f holds for a whole epoch (M-3). A gateway keeps the claims of a
// replica's watch stream after that replica is repaired, so a second liar could confirm them.
const liar = servers.Node(1)

type nodes = []servers.Node

// A nemesis injects one fault at a time. A fault ends when it has had an effect, never after a fixed time. So every
// history has all faults, however slow the machine is, or else its test fails.
type nemesis struct {
	t       *testing.T
	cluster *servers.Cluster
	load    *load
	// These are paused instead of killed, so that a leak of memory shows.
	spared nodes
}

type fault struct {
	name   string
	inject func(nemesis)
}

// Each of these uses up the one faulty replica that the cluster tolerates.
var replicaFaults = []fault{
	{"kill the primary", func(n nemesis) { n.kill(n.cluster.Primary()) }},
	{"kill a backup", func(n nemesis) { n.kill(n.roles()[1]) }},
	{"pause the primary", func(n nemesis) { n.pause(n.cluster.Primary()) }},
	{"pause a backup", func(n nemesis) { n.pause(n.roles()[1]) }},
	{"isolate the primary with a gateway", nemesis.isolatePrimary},
	{"leave a gateway with a liar and a stale replica", nemesis.deceiveGateway},
}

var otherFaults = []fault{
	{"kill a gateway", nemesis.killGateway},
	{"pause a gateway", nemesis.pauseGateway},
	{"split the cluster in halves", nemesis.split},
	{"slow down all links", nemesis.slowDown},
}

// Starts a cluster and its load.
func startNemesis(t *testing.T) nemesis {
	// On loopback, replicas would hardly send tentative replies.
	cluster := servers.StartCluster(t, servers.Options{
		Gateways: gateways, Settings: map[string]string{"tentative_threshold": "0s"},
	})
	return nemesis{t: t, cluster: cluster}.withNewLoad("")
}

func (n nemesis) withNewLoad(prefix string) nemesis {
	n.load = startLoad(n.t, [gateways]string{n.cluster.Address(servers.Gateway(0)), n.cluster.Address(servers.Gateway(1))}, prefix)
	n.awaitProgress()
	return n
}

// Injects each fault once, in random order.
func (n nemesis) injectAll(faults []fault) {
	for _, index := range rand.Perm(len(faults)) {
		n.t.Logf("%.1f s: %s", time.Since(n.load.began).Seconds(), faults[index].name)
		faults[index].inject(n)
		n.awaitProgress()
	}
}

// Returns the primary, and then the backups in random order.
func (n nemesis) roles() nodes {
	primary := n.cluster.Primary()
	roles := nodes{primary}
	for _, offset := range rand.Perm(servers.Replicas - 1) {
		roles = append(roles, (primary+1+servers.Node(offset))%servers.Replicas)
	}
	return roles
}

func drawGateways() (victim, other int) {
	victim = rand.N(gateways)
	return victim, 1 - victim
}

func (n nemesis) awaitIncrease(what string, counter *atomic.Int64, by int64) {
	n.t.Helper()
	goal := counter.Load() + by
	servers.Await(n.t, what, func() bool { return counter.Load() >= goal })
}

func (n nemesis) awaitProgressOf(gateway int) {
	n.t.Helper()
	n.awaitIncrease(servers.Gateway(gateway).String()+" completes operations", &n.load.completed[gateway], operationsPerPhase)
}

func (n nemesis) awaitProgress() {
	n.t.Helper()
	for gateway := range gateways {
		n.awaitProgressOf(gateway)
	}
}

// A client gives up on a request and sends its next one, which the gateway then gets after others have written.
func (n nemesis) awaitTimeoutsOf(gateway int) {
	n.t.Helper()
	n.awaitIncrease("requests to "+servers.Gateway(gateway).String()+" time out", &n.load.failed[gateway], clientsPerGateway)
}

func (n nemesis) kill(replica servers.Node) {
	if slices.Contains(n.spared, replica) {
		n.pause(replica)
		return
	}
	n.cluster.Kill(replica)
	n.awaitProgress()
	n.cluster.Start(replica)
}

func (n nemesis) pause(replica servers.Node) {
	n.cluster.Pause(replica)
	n.awaitProgress()
	n.cluster.Resume(replica)
}

func (n nemesis) killGateway() {
	victim, other := drawGateways()
	if slices.Contains(n.spared, servers.Gateway(victim)) {
		victim, other = other, victim
	}
	n.cluster.Kill(servers.Gateway(victim))
	n.awaitProgressOf(other)
	n.cluster.Start(servers.Gateway(victim))
}

// The gateway wakes up with a stale mirror, and with requests waiting in its sockets.
func (n nemesis) pauseGateway() {
	victim, other := drawGateways()
	n.cluster.Pause(servers.Gateway(victim))
	n.awaitTimeoutsOf(victim)
	n.awaitProgressOf(other)
	n.cluster.Resume(servers.Gateway(victim))
}

// Separates a gateway and too few replicas for a quorum from other nodes.
func (n nemesis) cut(gateway int, replicas, others nodes) {
	n.cluster.Cut(append(replicas, servers.Gateway(gateway)), others)
	servers.Await(n.t, "the partition stalls a read", func() bool {
		ctx, cancel := context.WithTimeout(n.t.Context(), time.Second)
		defer cancel()
		_, err := pb.NewKVClient(n.load.connections[gateway]).Range(ctx, &pb.RangeRequest{Key: n.load.name(0)})
		return err != nil
	})
}

func (n nemesis) isolatePrimary() {
	roles := n.roles()
	victim, other := drawGateways()
	n.cut(victim, nodes{roles[0]}, append(roles[1:], servers.Gateway(other)))
	n.awaitProgressOf(other)
	n.awaitTimeoutsOf(victim)
	n.cluster.HealNetwork()
}

func (n nemesis) slowDown() {
	n.cluster.SlowDown()
	n.awaitProgress()
	n.awaitProgress()
	n.cluster.HealNetwork()
}

// No side has a quorum. The fault lasts until the outcome of a write is unknown.
func (n nemesis) split() {
	roles := n.roles()
	n.cut(0, nodes{roles[0], roles[1]}, nodes{roles[2], roles[3], servers.Gateway(1)})
	n.awaitIncrease("a write times out", &n.load.openWrites, 1)
	n.cluster.HealNetwork()
}

// The gateway reaches f + 1 replicas, but no quorum. The liar reaches everybody, so the other side keeps writing.
func (n nemesis) deceiveGateway() {
	correct := slices.DeleteFunc(n.roles(), func(replica servers.Node) bool { return replica == liar })
	stale := correct[2]
	victim, other := drawGateways()
	n.cluster.Kill(liar)
	lies := n.cluster.WrongAnswers()
	n.cluster.Corrupt(liar, "client-deceiver")
	n.cluster.AwaitReady(liar)
	servers.Await(n.t, "a gateway notices a lie", func() bool { return n.cluster.WrongAnswers() > lies })
	n.awaitProgress()
	n.cut(victim, nodes{stale}, append(correct[:2], servers.Gateway(other)))
	n.awaitProgressOf(other)
	n.awaitTimeoutsOf(victim)
	n.cluster.HealNetwork()
	n.awaitProgress()
	// It has lied only to clients, so its log is that of a correct replica.
	n.cluster.Kill(liar)
	n.cluster.Start(liar)
}
