package servers

import (
	"flag"
	"slices"
	"testing"
)

// A Target is something that serves the etcd API.
type Target struct {
	IsEtcd bool
	// The behaviour of one replica, if it is byzantine.
	behaviour string
	// Lies that the gateways of all deployments have noticed.
	wrongAnswers int
}

// ForEachTarget runs a test against etcd as the control, a correct cluster, and a cluster with a lying replica.
// With -short, it leaves out the correct cluster.
func ForEachTarget(t *testing.T, test func(*testing.T, *Target)) {
	t.Run("etcd", func(t *testing.T) { test(t, &Target{IsEtcd: true}) })
	if !testing.Short() {
		t.Run("gateway", func(t *testing.T) { test(t, &Target{}) })
	}
	t.Run("liar", func(t *testing.T) {
		// Its results are well-formed and nearly right, so only a comparison with other replicas reveals them.
		target := &Target{behaviour: "client-deceiver"}
		t.Cleanup(func() {
			t.Logf("the gateways have noticed %d wrong answers", target.wrongAnswers)
			if target.wrongAnswers == 0 && !isFiltered() {
				t.Error("the byzantine replica has never lied")
			}
		})
		test(t, target)
	})
}

// Whether the command line selects tests. A few tests may be too short for a lie.
func isFiltered() bool { return flag.Lookup("test.run").Value.String() != "" }

// Start starts an empty store, and returns the addresses of that many gateways. For etcd, they are all the same.
func (target *Target) Start(t *testing.T, gateways int) (addresses []string) {
	if target.IsEtcd {
		return slices.Repeat([]string{StartEtcd(t)}, gateways)
	}
	// Replica 0 is the first primary, so its responses tend to arrive first. One test may be too short for a lie, so
	// ForEachTarget requires one of all tests together.
	cluster := StartCluster(t, Options{Gateways: gateways, Byzantine: map[Node]string{0: target.behaviour}, AllowsIdle: true})
	t.Cleanup(func() { target.wrongAnswers += cluster.WrongAnswers() })
	for index := range gateways {
		addresses = append(addresses, cluster.Address(Gateway(index)))
	}
	return addresses
}
