package linearizability

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"quorate/tests/servers"
)

var endurance = flag.Duration("endurance", 0, "duration of TestEndurance")

const (
	// Porcupine's memory grows with the square of a history. So each round has its own keys, and is checked alone.
	faultsPerRound = 4
	roundsPerLiar  = 12
	// The history and the archive are full well before a quarter of this.
	timeToLevelOff = 40 * time.Minute
	witness        = servers.Node(3)
)

// Behaviours of a replica that is replaced afterwards.
var lastBehaviours = slices.Concat(behaviours, []string{"double-voter", "garbler", "checkpoint-liar", "view-spammer"})

// Runs a mixed load under all faults for a long time. Now and then, one replica turns byzantine and is replaced.
func TestEndurance(t *testing.T) {
	if *endurance == 0 {
		t.Skip("needs -endurance; see .ci/long")
	}
	cluster := servers.StartCluster(t, servers.Options{
		Gateways: gateways, Partitionable: true, Parameters: []string{"history_bytes=64MiB"},
		Settings: `replay_bytes = "16MiB"`, Storage: `ledger_bytes = "64MiB"`,
	})
	verifyLedger, rest := cluster.FollowLedger(), startBackground(t, cluster)
	faults, usage := slices.Concat(replicaFaults, otherFaults), map[string][]int{}
	var history []porcupine.Operation
	operations := 0
	for round, began := 1, time.Now(); time.Since(began) < *endurance && !t.Failed(); round++ {
		t.Logf("round %d, after %v", round, time.Since(began).Round(time.Second))
		n := nemesis{t: t, cluster: cluster, spared: nodes{witness, servers.Gateway(0)}}.withNewLoad(fmt.Sprintf("round/%d/", round))
		if round%roundsPerLiar == 2 {
			n.replaceLiar(lastBehaviours[rand.N(len(lastBehaviours))])
		} else {
			rand.Shuffle(len(faults), func(a, b int) { faults[a], faults[b] = faults[b], faults[a] })
			n.injectAll(faults[:faultsPerRound])
		}
		history = n.load.finish()
		requireLinearizable(t, sharedModel(), history)
		operations += len(history)
		for name, bytes := range map[string]int{
			"memory of a replica": cluster.MemoryBytes(witness), "memory of a gateway": cluster.MemoryBytes(servers.Gateway(0)),
			"disk of a replica": cluster.DiskBytes(witness), "disk of a replica that is killed": cluster.DiskBytes(0),
		} {
			usage[name] = append(usage[name], bytes>>20)
		}
	}
	requireRejected(t, sharedModel(), withStaleRead(t, history))
	rest.finish(cluster)
	t.Logf("%d operations were linearizable\n%s", operations, verifyLedger())
	for name, samples := range usage {
		requireLevel(t, name, samples)
	}
}

// The liar gets its turn as the primary, and stays while gateways and links fail.
func (n nemesis) replaceLiar(behaviour string) {
	n.t.Logf("a replica becomes %s, and is replaced", behaviour)
	n.cluster.Kill(liar)
	before := n.cluster.Deviations(liar)
	n.cluster.Launch(liar, behaviour)
	hasDeviated := func() bool { return n.cluster.Deviations(liar) > before }
	for range 3 * servers.Replicas {
		n.awaitProgress()
		if primary := n.cluster.Primary(); primary != liar && !hasDeviated() {
			// Once the liar deviates, this is one fault too many. So the pause must not wait for progress.
			view := n.cluster.Metric(primary, "quorate_view")
			n.cluster.Pause(primary)
			servers.Await(n.t, "the view changes", func() bool { return hasDeviated() || n.cluster.Metric(liar, "quorate_view") != view })
			n.cluster.Resume(primary)
		}
	}
	servers.Await(n.t, "the liar deviates", hasDeviated)
	n.injectAll(otherFaults)
	n.cluster.Kill(liar)
	n.cluster.Replace(liar)
	n.awaitProgress()
}

// Compares the peaks of the second and the last quarter. Steady growth from nothing would double it.
func requireLevel(t *testing.T, name string, mebibytes []int) {
	var peaks [4]int
	for index, sample := range mebibytes {
		quarter := 4 * index / len(mebibytes)
		peaks[quarter] = max(peaks[quarter], sample)
	}
	t.Logf("%s, peak of each quarter: %v MiB", name, peaks)
	if *endurance >= timeToLevelOff && 4*peaks[3] > 5*peaks[1] {
		t.Errorf("the %s does not level off: %v MiB", name, mebibytes)
	}
}
