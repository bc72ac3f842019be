package linearizability

import (
	"cmp"
	"context"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"quorate/tests/servers"
)

// Tells each open write at which revision it may take effect, from the store's own record of its changes. Without that,
// the search would try all orders of the open writes. A false record can only make the check fail: the model still
// requires that the write explains all responses.
func placeOpenWrites(t *testing.T, history []porcupine.Operation, watches pb.WatchClient) {
	var last int64
	var open []*porcupine.Operation
	isExplained := map[int64]bool{}
	for index, operation := range history {
		r, result := operation.Input.(request), operation.Output.(response)
		last = max(last, result.revision)
		if result.isUnknown {
			open = append(open, &history[index])
		} else if r.kind == put || result.swapped || r.kind == remove && (result.items != items{}) {
			isExplained[result.revision] = true
		}
	}
	// Deletions of one key look the same. The earliest one fits wherever a later one does.
	slices.SortFunc(open, func(a, b *porcupine.Operation) int { return cmp.Compare(a.Call, b.Call) })
	for _, event := range readChanges(t, watches, last) {
		revision := event.Kv.ModRevision
		index := slices.IndexFunc(open, func(write *porcupine.Operation) bool { return causes(write.Input.(request), event) })
		if index >= 0 && !isExplained[revision] {
			open[index].Output = response{isUnknown: true, revision: revision}
			open = slices.Delete(open, index, index+1)
		}
	}
}

func causes(r request, event *mvccpb.Event) bool {
	if event.Type == mvccpb.Event_DELETE {
		return r.kind == remove && slices.Equal(name(r.key), event.Kv.Key)
	}
	return r.value == string(event.Kv.Value)
}

// Returns all changes, at least up to a revision.
func readChanges(t *testing.T, watches pb.WatchClient, last int64) (events []*mvccpb.Event) {
	ctx, cancel := context.WithTimeout(t.Context(), servers.Patience)
	defer cancel()
	stream, err := watches.Watch(ctx)
	servers.Check(t, err)
	create := &pb.WatchCreateRequest{Key: name(0), RangeEnd: name(keys), StartRevision: 1}
	servers.Check(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	for len(events) == 0 || events[len(events)-1].Kv.ModRevision < last {
		received, err := stream.Recv()
		if err != nil || received.Canceled {
			t.Fatalf("a client has seen revision %d, but the watch ends after %d changes: %v %v", last, len(events), received, err)
		}
		events = append(events, received.Events...)
	}
	return events
}
