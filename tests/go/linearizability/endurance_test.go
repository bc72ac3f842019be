package linearizability

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"quorate/tests/servers"
)

var endurance = flag.Duration("endurance", 0, "duration of TestEndurance")

const (
	// Porcupine's memory grows with the square of a history. So each round has its own keys, and is checked alone.
	faultsPerRound = 4
	roundsPerLiar  = 4
	// Each cycle has one round with damaged files, and one with a hostile party.
	roundsPerCycle = 8
	// In each direction. That is far enough for tentative replies.
	distance = 10 * time.Millisecond
	// The history and the archive are full well before a quarter of this.
	timeToLevelOff = 40 * time.Minute
	witness        = servers.Node(3)
)

// The behaviours of a replica that is wiped afterwards. The two kinds alternate.
var (
	attacksOnReplicas = slices.Concat(behaviours, []string{"double-voter", "garbler", "checkpoint-liar", "view-spammer"})
	attacksOnGateways = []string{"exaggerator", "stuffer", "client-deceiver", "signature-forger", "client-denier", "client-refuser"}
)

// Counts from 0. The attacks on gateways come in order, so that a long run has them all.
func behaviourOfLiar(number int) string {
	if number%2 == 0 {
		return attacksOnGateways[number/2%len(attacksOnGateways)]
	}
	return attacksOnReplicas[rand.N(len(attacksOnReplicas))]
}

// Runs a mixed load under all faults for a long time. Now and then, one replica turns byzantine and is wiped. In
// the end, a new member replaces it.
func TestEndurance(t *testing.T) {
	if *endurance == 0 {
		t.Skip("needs -endurance; see the suite endurance")
	}
	cluster := servers.StartCluster(t, servers.Options{
		Gateways: gateways, Party: "acme", Distance: distance,
		Settings: map[string]string{
			"history_bytes": "64MiB", "replay_bytes": "16MiB", "ledger_bytes": "64MiB", "scrub_interval": "5s",
			// The same replica is wiped again and again, and any other spacing would double each time (EP-6).
			"recovery_spacing": "0s",
		},
	})
	verifyLedger := cluster.FollowLedger()
	rest := startBackground(t, cluster)
	faults := slices.Concat(replicaFaults, otherFaults)
	usage := map[string][]int{}
	var history []porcupine.Operation
	operations := 0
	began := time.Now()
	runRound := func(name string, inject func(nemesis)) {
		t.Logf("round %s, after %v", name, time.Since(began).Round(time.Second))
		n := nemesis{t: t, cluster: cluster, spared: nodes{witness, servers.Gateway(0)}}.withNewLoad("round/" + name + "/")
		inject(n)
		rest.awaitWatches()
		history = n.load.finish()
		requireLinearizable(t, sharedModel(), history)
		operations += len(history)
	}
	pidOfWitness := cluster.Pid(witness)
	for round := 1; time.Since(began) < *endurance && !t.Failed(); round++ {
		runRound(fmt.Sprint(round), func(n nemesis) {
			switch {
			case round%roundsPerLiar == 2:
				n.endureLiar(behaviourOfLiar(round/roundsPerLiar), rest)
			case round%roundsPerCycle == 3:
				n.endureDamage()
			case round%roundsPerCycle == 4:
				n.endureHostileParty(rest)
			default:
				rand.Shuffle(len(faults), func(a, b int) { faults[a], faults[b] = faults[b], faults[a] })
				n.injectAll(faults[:faultsPerRound])
			}
		})
		for name, bytes := range map[string]int{
			"memory of a replica": cluster.MemoryBytes(witness), "memory of a gateway": cluster.MemoryBytes(servers.Gateway(0)),
			"disk of a replica": cluster.DiskBytes(witness), "disk of a replica that is killed": cluster.DiskBytes(0),
		} {
			usage[name] = append(usage[name], bytes>>20)
		}
	}
	requireRejected(t, sharedModel(), withStaleRead(t, history))
	runRound("last", nemesis.replaceMember)
	if cluster.Pid(witness) != pidOfWitness {
		t.Errorf("%v was restarted, which would hide a leak", witness)
	}
	rest.finish(cluster)
	t.Logf("%d operations were linearizable\n%s", operations, verifyLedger())
	for name, samples := range usage {
		requireLevel(t, name, samples)
	}
}

// The liar gets its turn as the primary, and stays while gateways and links fail.
func (n nemesis) endureLiar(behaviour string, rest *background) {
	n.t.Logf("a replica becomes %s, and is wiped", behaviour)
	n.cluster.Kill(liar)
	victim := pb.NewKVClient(connect(n.t, n.cluster.DevGateway()))
	if behaviour == "censor" {
		ctx, stop := context.WithCancel(n.t.Context())
		defer stop()
		go writeAsVictim(ctx, victim)
	}
	before := n.cluster.Deviations(liar)
	// In a healthy network, Corrupt may restart the witness to give the liar its turn. We pause the primaries instead.
	n.cluster.Cut(nodes{liar}, nodes{witness})
	n.cluster.Corrupt(liar, behaviour)
	n.cluster.HealNetwork()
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
	insist(n.t, victim.Put, &pb.PutRequest{Key: []byte("victim")})
	n.awaitProgress()
	rest.awaitWatches()
	n.injectAll(otherFaults)
	rest.awaitWatches()
	n.cluster.Wipe(liar)
	n.awaitProgress()
}

// A censor attacks only client 0. Our gateways have other clients, which belong to a party.
func writeAsVictim(ctx context.Context, kv pb.KVClient) {
	for ctx.Err() == nil {
		kv.Put(ctx, &pb.PutRequest{Key: []byte("victim")})
		time.Sleep(10 * time.Millisecond)
	}
}

func (n nemesis) replaceMember() {
	n.cluster.Kill(liar)
	n.awaitProgress()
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
