// Package linearizability records the histories of clients while real processes fail, and checks them with Porcupine.
package linearizability

import (
	"flag"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"quorate/tests/servers"
)

// Behaviours that act under this load, in the first primary. With -short, only the first one runs.
var behaviours = []string{
	"two-faced", "equivocating", "alternating-proposer", "doubler", "request-replayer", "forged-request", "withholder",
	"censor", "sequence-jumper", "time-liar", "selective", "repeater", "swapper", "mutator", "signature-forger",
	"client-liar", "client-deceiver", "client-refuser",
}

func TestMain(m *testing.M) {
	flag.Parse()
	if testing.Short() {
		// The load causes most of the CPU time, above all in a debug build.
		burstInterval, operationsPerPhase = 800*time.Millisecond, 12
	}
	m.Run()
}

func TestHistoryUnderFaults(t *testing.T) {
	t.Parallel()
	rounds := 5
	if testing.Short() {
		rounds = 1
	}
	n := startNemesis(t)
	for range rounds {
		n.injectAll(slices.Concat(replicaFaults, otherFaults))
	}
	history := n.load.finish()
	requireLinearizable(t, model, history)
	t.Run("StaleReadIsRejected", func(t *testing.T) { requireRejected(t, model, withStaleRead(t, history)) })
}

// A replica that has signed lies cannot return with its log. So it stays byzantine, and no other replica fails.
func TestHistoryWithByzantinePrimary(t *testing.T) {
	t.Parallel()
	const hostile = 0
	for index, behaviour := range behaviours {
		if index > 0 && testing.Short() {
			break
		}
		t.Run(behaviour, func(t *testing.T) {
			// Many attacks cost the primary its role at once, so they begin only when the load runs.
			n := startNemesis(t)
			n.cluster.Corrupt(hostile, behaviour)
			servers.Await(t, "the replica deviates", func() bool { return n.cluster.Deviations(hostile) > 0 })
			n.injectAll(otherFaults)
			requireLinearizable(t, model, n.load.finish())
		})
	}
}

// The control for the model and the clients.
func TestHistoryOfEtcd(t *testing.T) {
	t.Parallel()
	address := servers.StartEtcd(t)
	l := startLoad(t, [gateways]string{address, address}, "")
	servers.Await(t, "etcd completes operations", func() bool { return l.completed[0].Load() >= 200 })
	history := l.finish()
	requireLinearizable(t, model, history)
	requireRejected(t, model, withStaleRead(t, history))
}

// A history without some outcome would say nothing about it.
func requireVariety(t *testing.T, history []porcupine.Operation) {
	type outcome struct {
		kind    kind
		swapped bool
	}
	seen := map[outcome]bool{}
	for _, operation := range history {
		if result := operation.Output.(response); !result.isUnknown {
			seen[outcome{operation.Input.(request).kind, result.swapped}] = true
		}
	}
	for _, wanted := range []outcome{{kind: get}, {kind: list}, {kind: put}, {kind: remove}, {compareAndSwap, false}, {compareAndSwap, true}} {
		if !seen[wanted] {
			t.Errorf("the history has no %v with swapped = %v", wanted.kind, wanted.swapped)
		}
	}
}

func requireLinearizable(t *testing.T, model porcupine.Model, history []porcupine.Operation) {
	requireVariety(t, history)
	result := porcupine.CheckOperationsTimeout(model, history, servers.Patience)
	if result == porcupine.Ok {
		return
	}
	if result == porcupine.Unknown {
		t.Fatalf("Porcupine has no result after %v", servers.Patience)
	}
	_, details := porcupine.CheckOperationsVerbose(model, history, servers.Patience)
	page, err := os.CreateTemp("", "history-*.html")
	servers.Check(t, err)
	defer page.Close()
	servers.Check(t, porcupine.Visualize(model, details, page))
	t.Fatalf("the history is not linearizable; %s shows it", page.Name())
}

func requireRejected(t *testing.T, model porcupine.Model, history []porcupine.Operation) {
	if result := porcupine.CheckOperationsTimeout(model, history, servers.Patience); result != porcupine.Illegal {
		t.Fatalf("Porcupine's result for a history with a stale read is %s", result)
	}
}

// Returns a copy of a history in which one get misses a put that was acknowledged before the get began. The get
// returns what the store really had just before that put, with the revision of that time: only the order in real
// time is wrong. It is the last get that qualifies, so the search passes all open writes before it.
func withStaleRead(t *testing.T, history []porcupine.Operation) []porcupine.Operation {
	for index, read := range slices.Backward(history) {
		if read.Input.(request).kind != get {
			continue
		}
		key := read.Input.(request).key
		for _, write := range history {
			stale := write.Output.(response)
			isSeen := stale.revision == read.Output.(response).items[key].modified
			if write.Input.(request).kind == put && !stale.isUnknown && isSeen && write.Return < read.Call {
				// The response of a put has the previous item.
				stale.revision--
				changed := slices.Clone(history)
				changed[index].Output = stale
				return changed
			}
		}
	}
	t.Fatal("no get follows a put of its key")
	return nil
}
